#!/usr/bin/env python3
"""Draws the charts in docs/images and fills in the generated tables of docs/benchmarks.md.

The inputs are the files docs/benchmarks-NAME.*, each from the script NAME.sh in this directory, and
docs/benchmarks.csv from peers.sh.
"""

import argparse
import csv
import json
import re
import statistics
import sys
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"
LABEL_WIDTH, PANEL_WIDTH, BAR_WIDTH = 130, 230, 150
WIDTH = LABEL_WIDTH + 3 * PANEL_WIDTH
BAR_HEIGHT, ROW_GAP = 16, 10
BLUE, GRAY = "#0969da", "#afb8c1"
PLACES = {
    "leader": "on the leader",
    "follower": "on a follower",
    "all": "on all members",
    "client": "remote client",
}
TABLE_CASES = """propose:leader:1 propose:leader:64 propose:leader:1024 propose:follower:1024
    propose:client:1024 propose:leader:4096@50000 once:leader:1024 read:leader:1024""".split()


def read_medians(name, *case_columns):
    """Returns the conditions of a run, and {case: {library: {column: median}}}.

    A case is the values of `case_columns`, separated by spaces.
    """
    conditions, *lines = (DOCS / name).read_text().splitlines()
    cases = {}
    for row in csv.DictReader(lines):
        case = " ".join(row.pop(column) for column in case_columns)
        cases.setdefault(case, {}).setdefault(row.pop("library"), []).append(row)
    for libraries in cases.values():
        for library, rows in libraries.items():
            columns = {column: [float(row[column]) for row in rows] for column in rows[0]}
            libraries[library] = {key: statistics.median(values) for key, values in columns.items()}
            libraries[library]["failed"] = sum(columns.get("failed", []))
    return "median of " + conditions.lstrip("# "), cases


def best_dragonboat(libraries):
    """Returns the results of the faster configuration, or None if the case is not supported."""
    results = [result for name, result in libraries.items() if name.startswith("dragonboat")]
    return max(results, key=lambda result: result.get("ops_per_s", 0), default=None)


def text(x, y, content, attributes=""):
    return f'<text x="{x:.0f}" y="{y:.0f}" {attributes}>{content}</text>'


def rect(x, y, width, color):
    return f'<rect x="{x}" y="{y}" width="{width:.0f}" height="{BAR_HEIGHT - 1}" fill="{color}"/>'


def section(top, title, subtitle, labels, panels):
    """Returns the elements and the bottom edge of a row of panels.

    `panels` maps a heading to one list of (color, value) bars per label. Each panel is scaled to
    its longest bar.
    """
    parts = [
        text(12, top + 24, title, 'font-size="16" font-weight="bold"'),
        text(12, top + 44, subtitle, 'fill="#59636e"'),
    ]
    bars_height = BAR_HEIGHT * max(len(bars) for rows in panels.values() for bars in rows)
    tops = [top + 82 + row * (bars_height + ROW_GAP) for row in range(len(labels) + 1)]
    parts += [text(12, y + bars_height / 2 + 4, label) for y, label in zip(tops, labels)]
    for column, (heading, rows) in enumerate(panels.items()):
        x = LABEL_WIDTH + column * PANEL_WIDTH
        parts.append(text(x, top + 72, heading, 'font-weight="bold"'))
        longest = max(value for bars in rows for _, value in bars)
        for y, bars in zip(tops, rows):
            y += (bars_height - BAR_HEIGHT * len(bars)) // 2
            for color, value in bars:
                width = BAR_WIDTH * value / longest
                parts += [rect(x, y, width, color), text(x + width + 6, y + 12, f"{value:,.0f}")]
                y += BAR_HEIGHT
    return parts, tops[-1]


def paired_bars(libraries, column):
    results = [(BLUE, libraries.get("jraft")), (GRAY, best_dragonboat(libraries))]
    return [(color, result[column]) for color, result in results if result]


def legend():
    parts = []
    for x, color, name in [(WIDTH - 190, BLUE, "jraft"), (WIDTH - 125, GRAY, "dragonboat")]:
        parts += [rect(x, 12, 15, color), text(x + 20, 24, name)]
    return parts


def app_section(conditions, cases):
    def bars(place, callers):
        return paired_bars(cases.get(f"propose:{place}:{callers}", {}), "ops_per_s")

    headings = {1: "1 caller", 64: "64 callers", 1024: "1,024 callers"}
    panels = {name: [bars(place, count) for place in PLACES] for count, name in headings.items()}
    title = "Durable writes per second, by where the callers run"
    subtitle = f"AppHandle::propose, one group, three processes, fsync, {conditions}"
    parts, bottom = section(0, title, subtitle, PLACES.values(), panels)
    return parts + legend(), bottom


def peers_section(top, conditions, cases):
    panels = {
        f"{int(in_flight):,} in flight": [
            [(BLUE if name == "jraft" else GRAY, result["ops_per_s"])]
            for name, result in libraries.items()
        ]
        for in_flight, libraries in cases.items()
    }
    title = "Durable writes per second on the leader, by library"
    subtitle = f"Node::apply, one group, three processes, fsync, 16-byte commands, {conditions}"
    return section(top, title, subtitle, next(iter(cases.values())), panels)


def chart(app, peers):
    upper, middle = app_section(*app)
    lower, height = peers_section(middle + 8, *peers)
    return svg_document(upper + lower, height)


def groups_chart(conditions, loads, idle):
    panels = {
        f"writes/s, {callers:,} callers": [
            paired_bars(loads[f"{groups} propose:all:{callers}"], "ops_per_s") for groups in idle
        ]
        for callers in [63, 1023]
    }
    panels["idle MiB per process"] = [paired_bars(row, "rss_mib") for row in idle.values()]
    labels = [f"{int(groups):,} group{'s' * (groups != '1')}" for groups in idle]
    title = "Durable writes per second and memory, by number of groups"
    subtitle = f"AppHandle::propose to random groups, three processes, fsync, {conditions}"
    parts, height = section(0, title, subtitle, labels, panels)
    return svg_document(parts + legend(), height)


def svg_document(parts, height):
    header = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" '
        'font-family="sans-serif" font-size="13" fill="#1f2328">',
        '<rect width="100%" height="100%" fill="white"/>',
    ]
    return "\n".join(header + parts + ["</svg>\n"])


def table(header, rows, text_columns=2):
    header = header.split(", ")
    lines = [header, ["---"] * text_columns + ["---:"] * (len(header) - text_columns), *rows]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def failover_table(reports):
    """Returns a table with one row for each report of kill-loop."""
    rows = []
    for report in reports:
        if not report["consistent"]:
            sys.exit("a failover run lost or duplicated a command")
        verb = {"kill": "killed", "pause": "suspended"}[report["mode"]]
        row = [f"{verb} {report['failovers']} times", f"{report['clients']:,}"]
        row += [f"{report[quantile]:,} ms" for quantile in ["p50_ms", "max_ms"]]
        rows.append([*row, f"{report['failed'] + report['unknown']:,}"])
    return table("leader, clients, median pause, maximum, failed calls", rows, 1)


def cells(result):
    return [f"{result['ops_per_s']:,.0f}", f"{result['p99_us'] / 1000:.1f} ms"]


def app_table(conditions, cases):
    rows = []
    for case in TABLE_CASES:
        call, place, callers = case.split(":")
        callers, _, rate = callers.partition("@")
        jraft, other = cases[case]["jraft"], not rate and best_dragonboat(cases[case])
        row = [f"`{call.replace('once', 'propose_once')}`", PLACES[place]]
        row += ["fixed rate" if rate else f"{int(callers):,}", *cells(jraft)]
        if other:
            row += [*cells(other), f"{jraft['ops_per_s'] / other['ops_per_s']:.1f}x"]
        rows.append(row if other else row + [""] * 3)
    header = "call, where, callers, calls/s, p99, dragonboat calls/s, p99, ratio"
    return f"{table(header, rows)}\n{summary(conditions, cases)}"


def summary(conditions, cases):
    failed = sum(libraries["jraft"]["failed"] for libraries in cases.values())
    return f"{sentence(conditions)} Failed calls of jraft: {failed:,.0f}.\n"


def sentence(words):
    return f"{words[0].upper()}{words[1:]}."


def latencies(result):
    return [f"{result[quantile] / 1000:,.0f} ms" for quantile in ["p50_us", "p99_us"]]


def overload_table(conditions, cases):
    """Compares each open loop with the closed loop in the same place."""
    rows = []
    for place in ["leader", "client"]:
        # The closed loop has no rate.
        results_by_rate = {
            int(case.partition("@")[2] or 0): libraries["jraft"]
            for case, libraries in cases.items()
            if case.split(":")[1] == place
        }
        capacity = results_by_rate[0]["ops_per_s"]
        for rate, result in results_by_rate.items():
            offered = f"{rate:,} ({rate / capacity:.1f}x)" if rate else "closed loop"
            completed = [f"{result['ops_per_s']:,.0f}", f"{result['ops_per_s'] / capacity:.0%}"]
            rows.append([PLACES[place], offered, *completed, *latencies(result)])
    header = "where, offered calls/s, completed calls/s, share of capacity, median, p99"
    return f"{table(header, rows, 1)}\n{sentence(conditions)}\n"


def long_links_table(conditions, cases):
    rows = []
    for case, libraries in cases.items():
        round_trip_ms, call, place, _ = re.split("[ :]", case)
        result = libraries["jraft"]
        row = [f"{round_trip_ms} ms", f"`{call}`", PLACES[place], f"{result['ops_per_s']:,.0f}"]
        round_trips = result["p50_us"] / 1000 / int(round_trip_ms)
        rows.append([*row, *latencies(result), f"{round_trips:.1f}"])
    header = "round trip, call, where, calls/s, median, p99, median in round trips"
    return f"{table(header, rows, 3)}\n{summary(conditions, cases)}"


def groups_block(conditions, loads, idle):
    writes = []
    for case, libraries in loads.items():
        row = [f"{int(number):,}" for number in [case.split()[0], case.split(":")[-1]]]
        results = [libraries["jraft"], best_dragonboat(libraries)]
        for result in filter(None, results):
            row += cells(result)
        ours, bound = libraries["jraft"], libraries["raft-rs"]
        row += [f"{ours['ops_per_s'] / results[1]['ops_per_s']:.1f}x"] if results[1] else [""] * 3
        row += [f"{bound['ops_per_s']:,.0f}", f"{ours['ops_per_s'] / bound['ops_per_s']:.0%}"]
        writes.append(row + [f"{result['cpu_us']:.0f} us" for result in [ours, bound]])
    writes_header = (
        "groups, callers, calls/s, p99, dragonboat calls/s, p99, ratio, bound calls/s, "
        "share of bound, CPU per call, bound CPU per call"
    )
    columns = "{start_ms:,.0f} ms|{failover_ms:,.0f} ms|{idle_cpu_percent:.1f}%|{rss_mib:,.0f} MiB"
    most = max(idle, key=int)
    costs = [[name, *columns.format(**result).split("|")] for name, result in idle[most].items()]
    costs_header = f"{int(most):,} groups, cold start, failover, idle CPU, idle memory"
    tables = [table(writes_header, writes, 0), table(costs_header, costs, 1)]
    return "\n".join([*tables, summary(conditions, loads)])


def fill_in(markdown, blocks):
    pattern = r"(<!-- chart\.py: (.*?) -->\n).*?(<!-- end -->)"
    return re.sub(pattern, lambda m: f"{m[1]}\n{blocks[m[2]]}\n{m[3]}", markdown, flags=re.DOTALL)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="fail if a file is out of date")
    check = parser.parse_args().check
    app = read_medians("benchmarks-app.csv", "case")
    peers = read_medians("benchmarks.csv", "in_flight")
    svg, markdown = DOCS / "images/benchmark.svg", DOCS / "benchmarks.md"
    failover = map(json.loads, (DOCS / "benchmarks-failover.jsonl").read_text().splitlines())
    conditions, loads = read_medians("benchmarks-groups.csv", "groups", "case")
    _, idle = read_medians("benchmarks-groups-idle.csv", "groups")
    blocks = {
        "app": app_table(*app),
        "groups": groups_block(conditions, loads, idle),
        "failover": failover_table(failover),
        "overload": overload_table(*read_medians("benchmarks-overload.csv", "case")),
        "long links": long_links_table(
            *read_medians("benchmarks-long-links.csv", "round_trip_ms", "case")
        ),
    }
    outputs = {
        svg: chart(app, peers),
        DOCS / "images/groups.svg": groups_chart(conditions, loads, idle),
        markdown: fill_in(markdown.read_text(), blocks),
    }
    for path, content in outputs.items():
        if not check:
            path.write_text(content)
        elif path.read_text() != content:
            sys.exit(f"{path} is out of date; run tests/bench/chart.py")
