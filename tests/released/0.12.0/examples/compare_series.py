# SPDX-License-Identifier: Apache-2.0
"""Compare two scrapes of `/metrics`, from before and after a migration. Needs prometheus-client.

    python compare_series.py before.txt after.txt
    python compare_series.py http://127.0.0.1:9808/metrics http://127.0.0.1:9464/metrics

Each line of the report starts with the kind of difference:

    missing   A series has disappeared, so queries and alerts lose it.
    extra     An existing metric has an additional series, such as one that is no longer removed.
    differs   A value has changed by more than the tolerance.
    new       A metric didn't exist before, so no query uses it.

The exit status is 1 if a series is missing, or if an extra one isn't zero. Differing values are
only reported, because two live processes rarely agree on timings or on their latest events.
"""

import argparse
import math
import sys
from collections import defaultdict
from pathlib import Path
from urllib.request import urlopen

from prometheus_client.parser import text_string_to_metric_families

MAX_LINES_PER_METRIC = 5
SCRAPE_TIMEOUT_S = 30
# These describe the process rather than the workload, so their values always differ.
PROCESS_METRIC_PREFIXES = ("process_", "python_")
# Prometheus renames the labels that it sets itself, unless the job has `honor_labels`.
STORED_LABEL_NAMES = {"job": "exported_job", "instance": "exported_instance"}

Series = dict[str, float]
"""The values of one metric, by their formatted labels."""


def read_text(source: str) -> str:
    """Return the contents of a file, or scrape a URL."""
    if source.startswith(("http://", "https://")):
        with urlopen(source, timeout=SCRAPE_TIMEOUT_S) as response:  # noqa: S310 - HTTP only
            body: bytes = response.read()
        return body.decode()
    return Path(source).read_text("utf-8")


def format_labels(labels: dict[str, str]) -> str:
    """Format the labels that identify a series in both versions."""
    pairs = [
        f"{STORED_LABEL_NAMES.get(name, name)}={value!r}"
        for name, value in labels.items()
        # Prometheus treats an empty label as no label.
        if value and name != "pid" and not name.startswith("otel_scope_")
    ]
    return f"{{{','.join(sorted(pairs))}}}" if pairs else ""


def parse_metrics(text: str) -> dict[str, Series]:
    """Return each metric's series. Those that only differ in an ignored label are summed."""
    metrics: dict[str, Series] = defaultdict(dict)
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            series = metrics[sample.name]
            labels = format_labels(sample.labels)
            series[labels] = series.get(labels, 0) + sample.value

    def is_creation_time(name: str) -> bool:
        base = name.removesuffix("_created")
        return base != name and (f"{base}_total" in metrics or f"{base}_count" in metrics)

    return {name: series for name, series in metrics.items() if not is_creation_time(name)}


def is_close(old: float, new: float, tolerance: float) -> bool:
    """Return whether two values agree within a relative tolerance."""
    return math.isclose(old, new, rel_tol=tolerance) or (math.isnan(old) and math.isnan(new))


def print_differences(kind: str, name: str, details: dict[str, str]) -> None:
    """Print the first few series of a metric, and count the rest."""
    for labels in sorted(details)[:MAX_LINES_PER_METRIC]:
        print(f"{kind}: {name}{labels} {details[labels]}")
    if len(details) > MAX_LINES_PER_METRIC:
        print(f"{kind}: {name} and {len(details) - MAX_LINES_PER_METRIC} more of its series")


def compare_metric(name: str, old: Series, new: Series, tolerance: float) -> bool:
    """Print the differences of one metric, and return whether its queries are unaffected."""
    missing = {labels: f"{old[labels]:.12g}" for labels in old.keys() - new.keys()}
    extra = {labels: f"{new[labels]:.12g}" for labels in new.keys() - old.keys()}
    differing = {
        labels: f"{old[labels]:.12g} -> {new[labels]:.12g}"
        for labels in old.keys() & new.keys()
        if not is_close(old[labels], new[labels], tolerance)
    }
    print_differences("missing", name, missing)
    print_differences("extra", name, extra)
    if not name.startswith(PROCESS_METRIC_PREFIXES):
        print_differences("differs", name, differing)
    return not missing and all(new[labels] == 0 for labels in extra)


def main() -> int:
    """Print the report, and return the exit status."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("before", help="a saved scrape, or a URL")
    parser.add_argument("after", help="a saved scrape, or a URL")
    parser.add_argument(
        "--tolerance",
        type=float,
        default=0.05,
        help="the relative difference up to which values count as equal (default: %(default)s)",
    )
    arguments = parser.parse_args()
    if arguments.tolerance < 0:
        parser.error("--tolerance must not be negative")
    try:
        # Scrape both before parsing either, so that live processes have little time to diverge.
        texts = [read_text(arguments.before), read_text(arguments.after)]
        before, after = map(parse_metrics, texts)
    except (OSError, ValueError) as error:
        parser.error(f"can't read a scrape: {error}")
    if not before:
        parser.error(f"{arguments.before} has no series, so there is nothing to compare")

    results = [
        compare_metric(name, before[name], after.get(name, {}), arguments.tolerance)
        for name in sorted(before)
    ]
    for name in sorted(after.keys() - before.keys()):
        print(f"new: {name} ({len(after[name])} series)")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
