#!/usr/bin/env python3
"""Draws docs/images/benchmark.svg from docs/benchmarks.csv, which peers.sh produces."""

import argparse
import csv
import statistics
import sys
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"
LABEL_WIDTH, PANEL_WIDTH, BAR_WIDTH, ROW_HEIGHT, TOP = 120, 230, 150, 28, 84


def text(x, y, content, attributes=""):
    return f'<text x="{x:.0f}" y="{y}" {attributes}>{content}</text>'


def panel(x, in_flight, medians):
    """Returns one bar per library, scaled to the fastest."""
    yield text(x, TOP - 10, f"{in_flight:,} in flight", 'font-weight="bold"')
    for row, (library, ops) in enumerate(medians.items()):
        y = TOP + row * ROW_HEIGHT
        width = BAR_WIDTH * ops / max(medians.values())
        color = "#0969da" if library == "jraft" else "#afb8c1"
        yield f'<rect x="{x}" y="{y}" width="{width:.0f}" height="20" fill="{color}"/>'
        yield text(x + width + 6, y + 15, f"{ops:,.0f}")


def chart(results):
    conditions, *lines = results.splitlines()
    runs = {}
    for row in csv.DictReader(lines):
        by_library = runs.setdefault(int(row["in_flight"]), {})
        by_library.setdefault(row["library"], []).append(float(row["ops_per_s"]))
    libraries = next(iter(runs.values()))
    width = LABEL_WIDTH + PANEL_WIDTH * len(runs)
    height = TOP + ROW_HEIGHT * len(libraries) + 8
    subtitle = "One group, three processes, fsync, 16-byte commands, "
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
        'font-family="sans-serif" font-size="13" fill="#1f2328">',
        '<rect width="100%" height="100%" fill="white"/>',
        text(12, 24, "Durable writes per second", 'font-size="16" font-weight="bold"'),
        text(12, 44, subtitle + conditions.lstrip("# "), 'fill="#59636e"'),
    ]
    parts += [text(12, TOP + row * ROW_HEIGHT + 15, name) for row, name in enumerate(libraries)]
    for column, (in_flight, by_library) in enumerate(runs.items()):
        medians = {library: statistics.median(ops) for library, ops in by_library.items()}
        parts += panel(LABEL_WIDTH + column * PANEL_WIDTH, in_flight, medians)
    return "\n".join(parts + ["</svg>\n"])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="fail if the chart is out of date")
    check = parser.parse_args().check
    svg, path = chart((DOCS / "benchmarks.csv").read_text()), DOCS / "images/benchmark.svg"
    if not check:
        path.write_text(svg)
    elif path.read_text() != svg:
        sys.exit(f"{path} is out of date; run tests/bench/chart.py")
