"""Tables of the runs that compare.py has recorded."""

import argparse
import json
import statistics
import tomllib
from collections import defaultdict
from pathlib import Path

# Figures by which cells compare servers, and how the table calls their units.
UNITS = {
    "us_per_record": "µs/record",
    "us_per_request": "µs/request",
    "cpu_s_per_gb": "CPU s/GB",
    "server_cores": "CPUs",
    "latency_us.p99": "µs p99",
    "served_ms": "ms until served",
}
CPU_FIGURES = ("us_per_record", "us_per_request", "cpu_s_per_gb", "server_cores")
# A profile's line leaves out what takes fewer per cent of the time.
LEAST_SHARE = 5


def plain(server: str) -> str:
    """A server's name without the `+` of one that does its background work all the time."""
    return server.rstrip("+")


def noise(report: dict) -> float:
    """CPUs kept busy by anything but the server and kbench, the hypervisor included."""
    return (report.get("other_cpu_s", 0.0) + report.get("stolen_cpu_s", 0.0)) / report.get("window_s", 1.0)


def compiling(report: dict) -> float:
    """The part of a server's CPU time that a JVM's compilers took."""
    seconds = sum(took for thread, took in report.get("server_cpu_s_by_thread", {}).items() if "Compiler" in thread)
    return seconds and seconds / report["server_cpu_s"]


def cold_mark(rounds: list[dict[str, dict]], server: str) -> str:
    """The note behind a ratio to a JVM that was not warm."""
    return " **does not count: cold JVM**" if any(reports.get(server, {}).get("cold") for reports in rounds) else ""


def median(values: list[float]) -> str:
    """The median, if there is one."""
    return digits(statistics.median(values)) if values else "-"


def spread(values: list[float]) -> str:
    """Median and range."""
    if not values:
        return "-"
    return f"{median(values)} [{digits(min(values))}..{digits(max(values))}]"


def digits(value: float) -> str:
    """Three significant digits."""
    if value == 0:
        return "0"
    whole = f"{value:.3g}"
    return f"{value:.0f}" if "e" in whole else whole


def dig(report: dict, path: str) -> float | None:
    """A figure by its dotted path."""
    for key in path.split("."):
        report = report.get(key) if isinstance(report, dict) else None
    return report


def table(args: argparse.Namespace) -> None:
    """The command `table`: one row a cell and server."""
    print("| cell | server | cost | ratio | per s | p50 µs | p99 µs | p99.9 µs | p99.99 µs | p99 / quiet | RSS MiB | other CPUs | stolen CPUs | JIT share |")
    print("|---|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|")
    kept = {cell: quietest(rounds, args.keep, args.quiet) for cell, rounds in load_rounds(args.runs).items()}
    for cell, rounds in kept.items():
        for server in {name: None for reports in rounds for name in reports}:
            own = [reports for reports in rounds if server in reports]
            quiet = kept.get(own[0][server].get("quiet"), [])
            still = [reports.get(plain(server)) or reports.get(server, {}) for reports in quiet]
            print_row(cell, server, own, args.base, figures(still, "latency_us.p99"))


def page(args: argparse.Namespace) -> None:
    """The command `page`: the cells beside their goals, beside the floor, and those that miss. No round is left out for its noise."""
    recorded = load_rounds(args.runs)
    cells = [cell for cell in tomllib.loads(Path(args.cells).read_text())["cell"] if cell["name"] in recorded]
    print("| cell | unit | rounds | Apache Kafka | Milena | Milena / Kafka | reach | p99 µs, floor | p99, Kafka | p99, Milena |")
    print("|---|---|--:|--:|--:|--:|--:|--:|--:|--:|")
    for cell in cells:
        print_goal(cell, recorded[cell["name"]])
    profiles: dict[str, dict[str, dict[str, int]]] = defaultdict(dict)
    for report in load(args.runs):
        if "profile" in report:
            profiles[report["cell"]][report["server"]] = report["profile"]
    print("\n| cell | floor / Kafka | Milena / floor | per cent of Milena's time |\n|---|--:|--:|---|")
    for cell in cells:
        if "milena" in profiles[cell["name"]]:
            print_gap(cell, recorded[cell["name"]], profiles[cell["name"]]["milena"])
    print("\n| cell | reach | server | server / Kafka | without own code | per cent of its time |\n|---|--:|---|--:|--:|---|")
    for cell in cells:
        if misses(cell, recorded[cell["name"]]):
            for server, profile in sorted(profiles[cell["name"]].items()):
                print_miss(cell, recorded[cell["name"]], server, profile)


def misses(cell: dict, rounds: list[dict[str, dict]]) -> bool:
    """Whether the cell has a goal, and Milena's median is above it."""
    reached = ratios(rounds, cell["per"], "milena", "kafka")
    return "reach" in cell and bool(reached) and statistics.median(reached) > cell["reach"]


def print_goal(cell: dict, rounds: list[dict[str, dict]]) -> None:
    """One row, if Milena and Apache Kafka have a figure in some round."""
    per, reach = cell["per"], cell.get("reach", "-")
    if not (reached := ratios(rounds, per, "milena", "kafka")):
        return
    row = [
        cell["name"],
        UNITS[per],
        len(reached),
        *(median(figures(rounds, f"{server}.{per}")) for server in ("kafka", "milena")),
        spread(reached) + cold_mark(rounds, "kafka"),
        f"**{reach} missed**" if misses(cell, rounds) else reach,
        *(median(figures(rounds, f"{server}.latency_us.p99")) for server in ("floor", "kafka", "milena")),
    ]
    print("| " + " | ".join(map(str, row)) + " |")


def print_gap(cell: dict, rounds: list[dict[str, dict]], profile: dict[str, int]) -> None:
    """One row: how far Milena is from the floor, and what it spends its time on."""
    floor, gap = (median(ratios(rounds, cell["per"], *pair)) for pair in (("floor", "kafka"), ("milena", "floor")))
    print(f"| {cell['name']} | {floor} | {gap} | {spent(profile)} |")


def print_miss(cell: dict, rounds: list[dict[str, dict]], server: str, profile: dict[str, int]) -> None:
    """One row: a server beside Apache Kafka, and what would be left of its CPU time if its own code took none."""
    reached = ratios(rounds, cell["per"], server, "kafka")
    is_cpu = not cell["per"].startswith("latency")
    rest = [ratio * (1 - profile.get("own code", 0) / 100) for ratio in reached if is_cpu]
    print(f"| {cell['name']} | {cell['reach']} | {server} | {spread(reached)} | {median(rest)} | {spent(profile)} |")


def spent(profile: dict[str, int]) -> str:
    """The larger shares of a profile."""
    return ", ".join(f"{name} {share}" for name, share in profile.items() if share >= LEAST_SHARE)


def ratios(rounds: list[dict[str, dict]], per: str, server: str, base: str) -> list[float]:
    """One server's figure over another's, of each round in which both have one."""
    pairs = ((dig(reports.get(server), per), dig(reports.get(base), per)) for reports in rounds)
    return [mine / theirs for mine, theirs in pairs if mine and theirs]


def load(paths: list[str]) -> list[dict]:
    """All reports in these files."""
    return [json.loads(line) for path in paths for line in Path(path).read_text().splitlines()]


def load_rounds(paths: list[str]) -> dict[str, list[dict[str, dict]]]:
    """By cell: the rounds that count, each with its servers' reports."""
    rounds: dict[str, dict[tuple, dict[str, dict]]] = defaultdict(lambda: defaultdict(dict))
    for report in load(paths):
        if report["round"] > 0:
            rounds[report["cell"]][report["session"], report["round"]][report["server"]] = report
    return {cell: list(by_round.values()) for cell, by_round in rounds.items()}


def quietest(rounds: list[dict[str, dict]], keep: int, quiet: float) -> list[dict[str, dict]]:
    """The quiet rounds; if fewer than `keep` are quiet, the quietest `keep`.

    A round that was cut short, or in which a run failed, counts only where there is no whole one.
    """
    servers = {name for reports in rounds for name in reports}
    whole = [reports for reports in rounds if reports.keys() == servers and not any("error" in r for r in reports.values())]
    ranked = sorted(whole or rounds, key=lambda reports: max(map(noise, reports.values())))
    quiet_ones = sum(max(map(noise, reports.values())) <= quiet for reports in ranked)
    return ranked[: max(quiet_ones, keep)]


def figures(reports: list[dict], path: str) -> list[float]:
    """A figure of all reports that have it."""
    return [value for report in reports if (value := dig(report, path)) is not None]


def print_row(cell: str, server: str, rounds: list[dict[str, dict]], base: str, still: list[float]) -> None:
    """One row: medians and ranges over the rounds. `still` is the p99 of the same load without company."""
    good = [reports for reports in rounds if "error" not in reports[server]]
    if not good:
        print(f"| {cell} | {server} | {rounds[0][server]['error'][:80]} | | | | | | | | | | | |")
        return
    own = [reports[server] for reports in good]
    per = own[0]["per"]
    rate = "requests_per_s" if per == "us_per_request" else "records_per_s"
    p99 = figures(own, "latency_us.p99")

    cells = [
        cell,
        server,
        f"{spread(figures(own, per))} {UNITS[per]}",
        "-" if server == base else spread(ratios(good, per, server, base)) + cold_mark(good, base),
        digits(statistics.median(figures(own, rate))),
        *(spread(figures(own, f"latency_us.{q}")) for q in ("p50", "p99", "p99_9", "p99_99")),
        digits(statistics.median(p99) / statistics.median(still)) if p99 and still else "-",
        digits(max(figures(own, "rss_mib"), default=0)),
        digits(statistics.median(map(noise, own))),
        spread([report.get("stolen_cpu_s", 0.0) / report.get("window_s", 1.0) for report in own]),
        median([compiling(report) for report in own]),
    ]
    print("| " + " | ".join(cells) + " |")
