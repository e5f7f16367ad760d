# SPDX-License-Identifier: Apache-2.0
#
# `make help` lists the targets. They need only Python 3.15 or newer; everything else is installed
# into .venv, at the versions in constraints.txt.

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
MAKEFLAGS += --no-builtin-rules

# The first interpreter that is new enough and can create a virtual environment.
PYTHON ?= $(shell for python in python3.15 python3; do \
    "$$python" -c 'import sys, ensurepip, venv; sys.exit(sys.version_info < (3, 15))' 2>/dev/null \
    && { echo "$$python"; break; }; done)

# Extra arguments for one target: make unit ARGS="tests/core -k span"
ARGS :=

# Many tests wait for a socket or a process, so three workers keep two CPUs busy.
WORKERS := 3

VENV   := .venv
BIN    := $(VENV)/bin
BASE   := $(VENV)/.base
DEV    := $(VENV)/.dev
SUITES := build/suites/env
PIP    := $(BIN)/python -m pip --disable-pip-version-check -qq
PINS   := -c constraints.txt
# `worksteal` keeps a file's tests on one worker until another is idle, so that most expensive
# fixtures are only set up once.
PYTEST := $(BIN)/python -m pytest -n $(WORKERS) --dist worksteal
QUICK  := -m "security or not (medium or thorough or slow)"
PYTEST_WITH_COVERAGE := COVERAGE_PROCESS_START="$(CURDIR)/pyproject.toml" $(PYTEST) -p tests.support.untraced_children

# Without cached bytecode, every process that a test starts would compile its imports again.
export PYTHONDONTWRITEBYTECODE :=

.PHONY: help demo test test-all unit scenarios matrix format generated docs bench counts clean lint types types-all layers \
    generated-check slow coverage suites oldest newest test-on simulate load soak outage sharing release

##@ Everyday targets

help: ## list the targets
	@awk -F ':.*## ' '/^##@ / { printf "\n%s\n", substr($$0, 5) } \
	    /^[a-z-]+:.*## / { printf "  make %-16s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

demo: $(VENV)/.demo ## run three gateways with simulated devices for a minute; ARGS=--web adds a web page
	@$(BIN)/python -m heliograph demo $(ARGS)
	@$(if $(findstring --web,$(ARGS)),,echo 'To watch it in a browser, run: make demo ARGS=--web' >&2)

test: $(DEV) ## run the linters, the type checker and the quick tests
	@MAKE="$(MAKE)" scripts/run-steps $@ lint types layers generated-check unit

# Editing a catalog or the loader invalidates the cache, and many tests would parse the YAML again.
unit: $(DEV) ## run the quick tests, or any tests that you name: ARGS="tests/core -k span"
	-@$(BIN)/python -m scripts.generate catalog-cache
	@$(if $(WITH_COVERAGE),rm -f .coverage .coverage.*; $(PYTEST_WITH_COVERAGE),$(PYTEST)) $(or $(ARGS),$(QUICK))

scenarios: $(DEV) ## run freshly generated scenarios; ARGS="modbus --count 10000"
	@$(BIN)/python -m tests.scenarios $(ARGS)

matrix: $(VENV)/.matrix ## test with and without extras; ARGS="-s core-3.15"
	$(BIN)/nox $(ARGS)

format: $(DEV) ## format the code and apply ruff's fixes
	$(BIN)/ruff check --fix
	$(BIN)/ruff format

generated: $(DEV) ## regenerate code, reference pages and dashboards
	$(BIN)/python -m heliograph catalog generate
	$(BIN)/python -m heliograph catalog generate --below catalogs/beam
	$(BIN)/python -m scripts.generate

docs: $(DEV) ## build the site in docs/_build/html
	$(BIN)/sphinx-build -n -W --keep-going -q -b html docs docs/_build/html

# Coverage is measured while `make test` runs the quick tests, so that they run only once.
test-all: export WITH_COVERAGE := yes
# The slower tests wait for servers that may take a while to start.
test-all slow coverage: export HELIOGRAPH_TEST_TIMEOUT ?= 120
test-all: $(DEV) ## run `make test` and every slower check
	@MAKE="$(MAKE)" scripts/run-steps $@ test types-all slow suites coverage oldest newest docs

##@ Steps of `make test`

lint: $(DEV) ## check the code and its formatting with ruff
	$(BIN)/ruff check
	$(BIN)/ruff format --check

types: $(DEV) ## check the source with mypy
	$(BIN)/mypy

layers: $(DEV) ## check the import contracts in .importlinter
	$(BIN)/lint-imports --no-logo

generated-check: $(DEV) ## validate the catalogs and check that their outputs are up to date
	$(BIN)/python -m heliograph catalog generate --check
	$(BIN)/python -m heliograph catalog generate --check --below catalogs/beam
	$(BIN)/python -m heliograph catalog check --strict
	$(BIN)/python -m heliograph catalog check --strict --below catalogs/beam

##@ Further steps of `make test-all`

# Each platform has a separate cache; otherwise, each run would invalidate the previous one's.
mypy_for = $(BIN)/mypy --platform $(1) --cache-dir .mypy_cache/$(1) --no-warn-unreachable
POSIX_ONLY := heliograph/(apps/gateway|apps/doctor/_export_checks|metrics/_shared|store)

# Pyright uses the first Python on PATH. The variable stops it from checking for updates.
types-all: $(DEV) ## run mypy for macOS and Windows, and check the public types with pyright
	$(call mypy_for,darwin)
	$(call mypy_for,win32) --follow-imports silent --exclude '$(POSIX_ONLY)'
	PATH="$(abspath $(BIN)):$$PATH" PYRIGHT_PYTHON_IGNORE_WARNINGS=1 pyright --verifytypes heliograph --ignoreexternal

slow: $(DEV) ## run the tests marked `slow`; ARGS="tests/partisan"
	@$(PYTEST) --durations 20 -m slow $(ARGS)

suites: $(SUITES)/.made ## run OpenTelemetry's instrumentation tests with our providers; ARGS="flask"
	$(SUITES)/bin/python -m tests.otel.suites $(ARGS)
	$(if $(ARGS),,$(SUITES)/bin/python -m pytest -q -p no:asyncio tests/otel/suites/litestar_recipe.py)

coverage: $(DEV) ## measure the coverage of all but the slow tests, and enforce scripts/full-coverage.txt
	@$(if $(WITH_COVERAGE),,$(MAKE) --no-print-directory unit WITH_COVERAGE=yes)
	@$(PYTEST_WITH_COVERAGE) --durations 10 -m "(medium or thorough) and not slow"
	@$(BIN)/coverage combine -q
	$(BIN)/coverage report
	$(BIN)/coverage report --fail-under=100 --include="$$(grep '^src' scripts/full-coverage.txt | paste -sd, -)"

oldest: $(DEV) ## test against the oldest allowed versions of OpenTelemetry and pymodbus
	@WORKERS=$(WORKERS) scripts/test-oldest $(ARGS)

newest: ## test against the newest allowed versions of the dependencies
	@PYTHON="$(PYTHON)" WORKERS=$(WORKERS) scripts/test-newest $(ARGS)

##@ Measurements

bench: $(DEV) $(VENV)/.baselines ## run the benchmarks and update their pages; ARGS="--only core" only prints
	@$(BIN)/python -m scripts.generate catalog-cache
	$(BIN)/python -m benchmarks $(or $(ARGS),--publish)

counts: $(DEV) ## check the budgets for instructions, memory and counts; ARGS="--only web" or ARGS=--record
	$(BIN)/python -m benchmarks.counts $(ARGS)

simulate: $(DEV) ## simulate clusters of 10,000 nodes, into build/simulations; ARGS="failures"
	$(BIN)/python -m benchmarks.simulations $(ARGS)

load: $(DEV) ## run one gateway with 100 devices for half an hour; ARGS="--minutes 5"
	@mkdir -p build
	$(BIN)/python -m benchmarks.gateway --report build/load.md $(ARGS)

soak: $(DEV) ## run several gateways with injected faults for 50 minutes; ARGS="--minutes 5"
	@mkdir -p build
	$(BIN)/python -m benchmarks.gateway.soak --report build/soak.md $(ARGS)

outage: $(DEV) ## run a gateway through outages, kills and a full disk; ARGS="--minutes 2"
	$(BIN)/python -m benchmarks.gateway.outage $(ARGS)

sharing: $(DEV) $(VENV)/.baselines ## compare the gateway with modbus-proxy, for 25 clients of one device
	$(BIN)/python -m benchmarks.gateway.sharing $(ARGS)

##@ Maintenance

test-on: ## test on another Debian suite, as root: SUITE=forky ARGS="tests/core"
	.ci/test-on $(or $(SUITE),forky) $(ARGS)

release: $(DEV) ## build the wheel and the sdist, and try the wheel in an empty environment
	@PYTHON="$(PYTHON)" BIN="$(BIN)" scripts/build-release

clean: ## remove the environments, caches and build outputs
	rm -rf $(VENV) .venv-newest build dist docs/_build htmlcov .coverage .coverage.* \
	    .hypothesis .import_linter_cache .mypy_cache .pytest_cache .ruff_cache

# Stamp files: an environment is updated when pyproject.toml or constraints.txt has changed.

$(BASE): pyproject.toml constraints.txt
	@test -n "$(PYTHON)" || { \
	    echo "heliograph needs Python 3.15 or newer with its venv module, as python3.15 or python3 on PATH." >&2; \
	    echo "To use another interpreter, run: make PYTHON=/path/to/python" >&2; exit 1; }
	@echo "Preparing $(VENV) with $(PYTHON)"
	@$(BIN)/python -m pip --version >/dev/null 2>&1 || $(PYTHON) -m venv --clear $(VENV)
	@$(PIP) install $(PINS) --upgrade pip
	@$(PIP) install $(PINS) --group build
	@touch $@

$(DEV): $(BASE)
	@echo "Installing the pinned dependencies into $(VENV)"
	@$(BIN)/python scripts/install_dev.py
	@touch $@ $(VENV)/.demo

$(VENV)/.demo: $(BASE)
	@$(PIP) install $(PINS) --no-build-isolation -e '.[gateway]'
	@touch $@

$(VENV)/.matrix: $(BASE)
	@$(PIP) install $(PINS) --group matrix
	@touch $@

$(VENV)/.baselines: $(DEV)
	@$(PIP) install $(PINS) --group baselines
	@touch $@

# This environment extends .venv through a .pth file.
$(SUITES)/.made: $(DEV)
	@$(BIN)/python -m venv --clear --without-pip $(SUITES)
	@cd $(SUITES)/lib/python*/site-packages && \
	    echo "import site; site.addsitedir('$$(echo "$(abspath $(VENV))"/lib/python*/site-packages)')" >main.pth
	@$(PIP) --python $(SUITES)/bin/python install $(PINS) --group suites
	@touch $@
