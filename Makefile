# SPDX-License-Identifier: Apache-2.0
#
# `make test` is what a change must pass, `make test-all` everything that must hold. Each step is a target of its own;
# `make help` lists them.
# Needs Python 3.11 or newer and make. Everything else is installed into .venv, at the versions in constraints.txt.

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
MAKEFLAGS += --no-builtin-rules

comma := ,
space := $() $()

# The modules whose every line and branch the quick tests must take: the core, the catalog, every sans-IO protocol.
FULLY_COVERED := \
    src/heliograph/*.py \
    src/heliograph/_util/files/** \
    src/heliograph/catalog/** \
    src/heliograph/metrics/** \
    src/heliograph/erlang/** \
    src/heliograph/modboss/codecs/** \
    src/heliograph/modboss/engine/** \
    src/heliograph/modboss/schemas/** \
    $(foreach part,errors fields operations,src/heliograph/modboss/$(part).py) \
    src/heliograph/otel/delivery/delivery_policy.py \
    src/heliograph/partisan/protocol/** \
    src/heliograph/partisan/wire/** \
    src/heliograph/partisan/faults.py \
    $(foreach part,pace parsing sources,src/heliograph/partisan/discovery/$(part).py) \
    $(foreach part,asgi_server demo/feed page/panel_data,src/heliograph/apps/$(part).py)

# The page of the catalog format is made from the table that the loader goes by; a test compares them.
FORMAT_PAGE := 'from pathlib import Path; from heliograph.catalog import format_reference; \
    Path("docs/reference/catalog-format.md").write_text(format_reference(), encoding="utf-8")'

# So is the page of the gateway's file.
GATEWAY_PAGE := 'from pathlib import Path; from heliograph.apps.gateway import format_reference; \
    Path("docs/reference/gateway-file.md").write_text(format_reference(), encoding="utf-8")'

# And that of the devices that can be read by name.
PROFILES_PAGE := 'from pathlib import Path; from heliograph.modboss.profiles import format_reference; \
    Path("docs/reference/profiles.md").write_text(format_reference(), encoding="utf-8")'

# And the dashboard for devices in the format of VictoriaMetrics.
VMUI_DEVICES := 'from pathlib import Path; from heliograph.catalog.outputs.vmui import converted; \
    folder = Path("catalogs/devices"); \
    text = converted((folder / "dashboard.json").read_text("utf-8")); \
    (folder / "vmui.json").write_text(text, encoding="utf-8")'

# And what an installed package has of the catalogs, so that programs start sooner.
CATALOG_COPIES := 'from pathlib import Path; from heliograph.catalog.checked_copies import write_copies; \
    write_copies(Path("catalogs"))'

# What a platform lacks is used behind `sys.platform` alone, which mypy understands. Each platform has a cache of its
# own: with one for all, every run would begin anew.
types_on = $(BIN)/mypy --platform $(1) --cache-dir .mypy_cache/$(1) --no-warn-unreachable
NOT_ON_WINDOWS := heliograph/(apps/gateway|apps/doctor/gateway_checks|metrics/shared|store)

DEMO_EXTRAS := gateway

# Sees what .venv has, and adds what tests of others need.
SUITES := build/suites/env

VENV := .venv
BIN  := $(VENV)/bin
PIP  := $(BIN)/python -m pip --disable-pip-version-check -qq
PINS := -c constraints.txt

# Options for one run: make unit ARGS="tests/test_telemetry.py -k span"
ARGS :=

# The tests that others do not cover; see the markers in pyproject.toml.
QUICK := "not slow and not thorough"

# Processes that share the tests. Many tests wait for a socket or a process, so three keep two processors busy.
WORKERS := 3

# Names the tests that passed only at their second run. The last lines of a whole run show it: each may be a rare race.
SECOND_RUN := build/passed-at-second-run

# `make test-all` measures the coverage of the quick tests while `make test` runs them, so that they run once.
MEASURE := export COVERAGE_PROCESS_START="$(CURDIR)/pyproject.toml"
test-all: export UNIT_IS_MEASURED := yes

# Runs the tests that the first argument selects, in this environment or in that of the second argument. Those that fail
# beside others run once more, alone: a busy machine must not decide. What fails again, fails.
define run_tests
$(or $(2),$(BIN))/python -m pytest -n $(WORKERS) $(1) || { test $$? = 1 && echo "Running the tests that failed again, alone:" && \
    mkdir -p $(dir $(SECOND_RUN)) && \
    PASSED_AT_SECOND_RUN=$(SECOND_RUN) $(or $(2),$(BIN))/python -m pytest $(1) --last-failed --last-failed-no-failures none; }
endef

# An environment that forbids compiled modules would make each program that a test starts compile its own.
export PYTHONDONTWRITEBYTECODE :=

# Makes the named targets one after the other, also after a failure. Says how far it is, and at the end whether all is well.
define in_turn
@test $(MAKELEVEL) != 0 || rm -f $(SECOND_RUN); \
total=$(words $(1)); number=0; failed=; \
trap 'printf "\nmake %s: INTERRUPTED in step %s of %s. Not all was checked.\n" "$@" "$$number" "$$total"; exit 130' INT TERM HUP; \
for step in $(1); do \
    number=$$((number + 1)); \
    printf '\n== %s of %s: make %s\n' "$$number" "$$total" "$$step"; \
    $(MAKE) --no-print-directory "$$step" || failed="$$failed $$step"; \
done; \
if [ -s $(SECOND_RUN) ]; then printf '\nPassed only at the second run:\n'; cat $(SECOND_RUN); fi; \
if [ -n "$$failed" ]; then \
    printf '\nmake %s: FAILED:%s. Each is a target of its own: make NAME\n' "$@" "$$failed"; exit 1; \
fi; \
printf '\nmake %s: all is well\n' "$@"
endef

# Pyright comes with its JavaScript and its Node.js as packages; it need not ask the network for news of itself.
# It looks at the environment of the first python on the PATH.
PYRIGHT := PATH="$(abspath $(BIN)):$$PATH" PYRIGHT_PYTHON_IGNORE_WARNINGS=1 pyright

# The first interpreter that is new enough and can make a virtual environment.
PYTHON ?= $(shell for python in python3.11 python3 python3.12 python3.13 python3.14; do \
    "$$python" -c 'import sys, ensurepip, venv; sys.exit(sys.version_info < (3, 11))' 2>/dev/null \
    && { echo "$$python"; break; }; done)

# A second environment, without pins. In `all`, the Prometheus exporter would hold OpenTelemetry's SDK back.
NEWEST := .venv-newest
NEWEST_EXTRAS := otel-grpc,gateway,uvloop
NEWEST_TESTS := tests/otel tests/metrics tests/modboss/links tests/modboss/test_transports.py tests/modboss/virtual
# Instrumentation comes out later than the SDK, and holds it back. So these tests run first, with both; then the others,
# with the SDK that `pip install "heliograph[otel]"` gives. The newest ones of both may not work together.
INSTRUMENTED := $(wildcard $(foreach part,everything* missing_instrumentations mounted_applications own_pages request_* \
    spans_that_say_nothing,tests/otel/libraries/test_$(part).py)) tests/otel/test_bound.py tests/otel/test_instrument.py
NOT_TOGETHER := $(foreach test,launcher_turns_the_bridge_on_without_a_line_of_code instrumentor_turns_on_and_off,\
    --deselect tests/otel/test_instrument.py::test_the_$(test))

install_newest = $(NEWEST)/bin/python -m pip -qq install --upgrade --upgrade-strategy eager --prefer-binary \
    -e '.[$(NEWEST_EXTRAS)]' $(1)

RELEASE := build/release

BASE := $(VENV)/.base
DEV  := $(VENV)/.dev

.PHONY: help test test-all test-on lint format types layers unit slow suites coverage newest generated generated-check docs bench simulate load soak outage sharing demo release clean

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-16s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

test: $(DEV) ## what a change must pass, in about five minutes
	$(call in_turn,lint types layers generated-check unit)

suites: $(SUITES)/.made ## OpenTelemetry's own tests of its instrumentations, with our providers; ARGS="flask" for one
	$(SUITES)/bin/python -m tests.otel.suites $(ARGS)

test-all: $(DEV) ## all that must hold: `make test`, the slow tests, OpenTelemetry's, coverage, the newest dependencies, the site of docs/
	$(call in_turn,test slow suites coverage newest docs)

lint: $(DEV) ## ruff: rules and format
	$(BIN)/ruff check
	$(BIN)/ruff format --check

format: $(DEV) ## fix what ruff can fix
	$(BIN)/ruff check --fix
	$(BIN)/ruff format

types: $(DEV) ## mypy strict on the source, for Linux, macOS and Windows; pyright: complete types of the public names
	$(BIN)/mypy
	$(call types_on,darwin)
	$(call types_on,win32) --follow-imports silent --exclude '$(NOT_ON_WINDOWS)'
	$(PYRIGHT) --verifytypes heliograph --ignoreexternal

layers: $(DEV) ## check which part imports which
	$(BIN)/lint-imports --no-logo

unit: $(DEV) ## the tests but slow and thorough ones; ARGS="tests/x.py -k name" runs those named, slow or not
	@$(if $(UNIT_IS_MEASURED),rm -f .coverage .coverage.*; $(MEASURE);) $(call run_tests,--durations 10 $(or $(ARGS),-m $(QUICK)))

slow: $(DEV) ## the slow tests, which `make test` and `make coverage` leave out
	@$(call run_tests,-m slow)

coverage: $(DEV) ## all tests but the slow ones with branch coverage, and the gate
	@$(if $(UNIT_IS_MEASURED),,$(MAKE) --no-print-directory unit UNIT_IS_MEASURED=yes)
	@$(MEASURE); $(call run_tests,--durations 10 -m "thorough and not slow")
	@$(BIN)/coverage combine -q
	$(BIN)/coverage report
	@echo "Every line and branch of these must be taken:"
	$(BIN)/coverage report --fail-under=100 --include='$(subst $(space),$(comma),$(strip $(FULLY_COVERED)))'

newest: ## tests of what others' new versions may break, with the newest that are allowed
	@$(NEWEST)/bin/python -m pip --version >/dev/null 2>&1 || $(PYTHON) -m venv --clear $(NEWEST)
	@$(NEWEST)/bin/python -m pip --disable-pip-version-check -qq install --upgrade pip
	@$(call install_newest,--group test)
	@$(call run_tests,-m $(QUICK) $(INSTRUMENTED) $(NOT_TOGETHER) $(ARGS),$(NEWEST)/bin)
	@$(NEWEST)/bin/python -m pip freeze | grep -o '^opentelemetry-[a-z0-9-]*' | xargs $(NEWEST)/bin/python -m pip -qq uninstall --yes
	@$(call install_newest)
	@$(call run_tests,-m $(QUICK) $(NEWEST_TESTS) $(INSTRUMENTED:%=--ignore=%) $(ARGS),$(NEWEST)/bin)

generated: $(DEV) ## write again what is generated from the catalogs
	$(BIN)/python -m heliograph catalog generate
	$(BIN)/python -c $(FORMAT_PAGE)
	$(BIN)/python -c $(GATEWAY_PAGE)
	$(BIN)/python -c $(PROFILES_PAGE)
	$(BIN)/python -c $(VMUI_DEVICES)
	$(BIN)/python -c $(CATALOG_COPIES)
	$(BIN)/python -m tests.docs.exceptions
	$(BIN)/python -m tests.docs.names

generated-check: $(DEV) ## fail where a generated file differs from its catalog, or a catalog has problems
	$(BIN)/python -m heliograph catalog generate --check
	$(BIN)/python -m heliograph catalog check --strict

docs: $(DEV) ## the site, in docs/_build/html; every reference resolves
	$(BIN)/sphinx-build -n -W --keep-going -q -b html docs docs/_build/html

bench: $(DEV) $(VENV)/.rivals ## the ratio tables, and their page in docs/; ARGS="--only core" for some of them
	@$(BIN)/python -c $(CATALOG_COPIES)
	$(BIN)/python -m benchmarks --results docs/contributing/benchmarks.json $(ARGS)

simulate: $(DEV) ## tables and plots of ten thousand simulated nodes, in build/simulations; ARGS="failures" for one
	$(BIN)/python -m benchmarks.simulations $(ARGS)

load: $(DEV) ## one gateway with a hundred devices, for half an hour; ARGS="--minutes 5"
	$(BIN)/python -m benchmarks.gateway --report docs/contributing/load.md $(ARGS)

soak: $(DEV) ## a fleet of gateways with faults, for half an hour; ARGS="--minutes 5"
	$(BIN)/python -m benchmarks.gateway.soak --report docs/contributing/soak.md $(ARGS)

outage: $(DEV) ## a gateway through outages, kills and a full disk, in ten minutes; ARGS="--minutes 2"
	$(BIN)/python -m benchmarks.gateway.outage $(ARGS)

sharing: $(DEV) $(VENV)/.rivals ## 25 clients of one device through a gateway, and through modbus-proxy, in a minute
	$(BIN)/python -m benchmarks.gateway.sharing $(ARGS)

test-on: ## the tests on the Python of a Debian suite: SUITE=forky ARGS="tests/core"; as root, with debootstrap
	.ci/test-on $(or $(SUITE),forky) $(ARGS)

demo: $(VENV)/.demo ## a fleet of gateways at work, for a minute; ARGS="--seconds 20"
	@$(BIN)/python -m heliograph demo $(ARGS)

# The first program of the README, without a catalog and with the drafted one.
define first_program
cd $(RELEASE) && export PATH="$$PWD/bin:$$PATH" && \
awk '/^```/ { if (inside) exit; inside = /python/; next } inside' $(CURDIR)/README.md >first.py && \
heliograph collect -- python first.py | tee received && grep -q "1 span" received && \
heliograph catalog draft first.py && export HELIOGRAPH_CATALOGS=orders.yaml && \
heliograph collect -- python first.py | tee received && grep -q "1 span" received
endef

release: $(DEV) ## build the packages, and try them in an empty environment; says what is left to do by hand
	@rm -rf dist $(RELEASE)
	@$(BIN)/python -m hatchling build
	@$(PYTHON) -m venv $(RELEASE)
	@$(RELEASE)/bin/python -m pip --disable-pip-version-check -qq install "$$(echo dist/*.whl)[cli,otel]"
	@$(call first_program)
	@version=$$($(BIN)/python -m hatchling version) && printf '%s\n' "" "dist/ has version $$version, and it works. Left to do by hand:" \
	    "  1. In CHANGELOG.md, name version and date in place of Unreleased." \
	    "  2. git tag v$$version && git push --tags" \
	    "  3. Upload what is in dist/ to the package index." \
	    "  4. Set the next version in pyproject.toml, with .dev0 at its end."

clean: ## remove .venv and whatever was built
	rm -rf $(VENV) $(NEWEST) build dist docs/_build htmlcov .coverage .coverage.* \
	    .hypothesis .import_linter_cache .mypy_cache .pytest_cache .ruff_cache

# Stamps: an environment is brought up to date when what it is made from has changed.

$(BASE): pyproject.toml constraints.txt
	@test -n "$(PYTHON)" || { \
	    echo "heliograph needs Python 3.11 or newer with its venv module, as python3.11 or python3 on the PATH;" >&2; \
	    echo "another interpreter can be named: make PYTHON=/path/to/python" >&2; exit 1; }
	@echo "Preparing $(VENV) with $(PYTHON)"
	@$(BIN)/python -m pip --version >/dev/null 2>&1 || $(PYTHON) -m venv --clear $(VENV)
	@$(PIP) install $(PINS) --upgrade pip
	@$(PIP) install $(PINS) --group build
	@touch $@

$(DEV): $(BASE)
	@echo "Installing the pinned dependencies into $(VENV)"
	@$(PIP) install $(PINS) --no-build-isolation -e '.[all]' --group dev
	@touch $@ $(VENV)/.demo

$(SUITES)/.made: $(DEV)
	@$(BIN)/python -m venv --clear --without-pip $(SUITES)
	@$(BIN)/python -c 'import sys, sysconfig; print("import site; site.addsitedir(%r)" % sysconfig.get_path("purelib"))' \
	    >"$$($(SUITES)/bin/python -c 'import sysconfig; print(sysconfig.get_path("purelib"))')/main.pth"
	@$(PIP) --python $(SUITES)/bin/python install $(PINS) --group suites
	@touch $@

$(VENV)/.rivals: $(DEV)
	@$(PIP) install $(PINS) --group rivals
	@touch $@

$(VENV)/.demo: $(BASE)
	@$(PIP) install $(PINS) --no-build-isolation -e '.[$(DEMO_EXTRAS)]'
	@touch $@
