"""Results as Markdown tables and as a chart."""

import json
import os
import platform
import re
import subprocess
from dataclasses import dataclass, field
from datetime import date
from importlib.metadata import version
from pathlib import Path
from statistics import median

import matplotlib
from matplotlib.figure import Figure

from bench import cluster, features, timing
from bench.libraries import GROUPINGS, REDIS_BROKER
from bench.scaling import SHAPES
from bench.servers import SERVERS
from bench.transport import BACKLOGS, BATCHES
from bench.workloads import CONCURRENT_JOBS, FLEETS, PRODUCERS

BROKER = {
    "early ack": "Celery's broker: draining",
    "acks_late": "Celery's broker: draining with `acks_late`",
    "delay": "Celery's broker: `delay()`",
    "broker p50": "Celery's broker: median latency",
}
PACKAGES = ["rota-queue", "celery", "dramatiq", "taskiq", "pgqueuer", "procrastinate", "huey", "dbos", "harel"]
THROUGHPUT = {"noop": "No-op jobs", "io": "10 ms jobs", "large": "100 KB payloads"}
CHART = {**THROUGHPUT, "1 task": "Enqueues from\n1 asyncio task", "64 tasks": "Enqueues from\n64 asyncio tasks"}
NETWORK = {
    "network 1 task": "Enqueues/s, 1 task",
    "network 64 tasks": "Enqueues/s, 64 tasks",
    "network noop": "No-op jobs/s",
    "network p50": "Latency p50 (ms)",
    "network transport": "Transport cycles/s",
}
FEATURES = {
    "plain": "Plain task (items/s)",
    "microbatch": "Micro-batch (items/s)",
    "stream": "Emit to reader, p50 (ms)",
}
COMPARISONS = {
    "noop": "No-op jobs",
    "io": "10 ms jobs",
    "large": "100 KB payloads",
    **{f"{slots} slots": f"{slots:,} concurrent jobs" for slots in CONCURRENT_JOBS},
    "p50": "Median latency at light load",
    "startup": "From a program's start to its first enqueue",
    **{f"{fleet}: p90": f"Fleet latency (p90), {fleet}" for fleet in FLEETS},
    **{mode: f"Enqueues from {mode}" for mode in PRODUCERS},
    **{name: f"1 ms round trip: {title}" for name, title in NETWORK.items()},
    **{name: f"Transport: {name.lower()}" for name in BACKLOGS},
}
README_ROWS = {
    "noop": "Draining no-op jobs",
    "io": "Draining 10 ms jobs",
    "large": "Draining 100 KB payloads",
    "64 tasks": "Enqueueing from 64 asyncio tasks",
    "1 task": "Enqueueing from one asyncio task",
    "p50": "Starting a job at light load",
}
WORKFLOWS = {"step_cpu": "CPU per step, client plus server (µs)", "step_rate": "Steps per second"}
FOOTPRINT = {
    "p50": "Latency p50 (ms)",
    "p95": "Latency p95 (ms)",
    "memory": "Peak memory (MB)",
    "large_memory": "Peak memory, 100 KB payloads (MB)",
    "connections": "Connections",
}


def current_commit() -> str:
    """Return the abbreviated hash of the commit that is being measured, and say whether `src` differs from it."""

    def git(*arguments: str) -> str:
        return subprocess.check_output(["git", *arguments], cwd=Path(__file__).parents[1], text=True).strip()

    try:
        commit, changes = git("rev-parse", "--short=8", "HEAD"), git("status", "--porcelain", "src")
    except OSError, subprocess.CalledProcessError:  # For example, in a source distribution.
        return "unknown"
    return f"{commit} with local changes" if changes else commit


@dataclass
class Results:
    """The samples of each measurement, by database and library. After `--update`, they may be from several commits."""

    samples: dict[tuple[str, str], dict[str, list[float]]] = field(default_factory=dict)
    versions: dict[str, str] = field(default_factory=dict)
    commits: list[str] = field(default_factory=list)
    rounds: int = 1

    @classmethod
    def load(cls, path: Path) -> Results:
        rows, *about = json.loads(path.read_text())
        return cls({tuple(key): row for key, row in rows}, *about)

    def save(self, path: Path) -> None:
        path.write_text(json.dumps([list(self.samples.items()), self.versions, self.commits, self.rounds]))

    def updated_with(self, newer: Results) -> Results:
        samples = {key: self.samples.get(key, {}) | newer.samples.get(key, {}) for key in self.samples | newer.samples}
        commits = list(dict.fromkeys(self.commits + newer.commits))
        return Results(samples, self.versions | newer.versions, commits, min(self.rounds, newer.rounds))

    def add(self, database: str, library: str, measurements: dict[str, float]) -> None:
        row = self.samples.setdefault((database, library), {})
        for name, value in measurements.items():
            row.setdefault(name, []).append(value)

    def medians(self, database: str, name: str) -> dict[str, float]:
        """Return the median of a measurement for each library."""
        return {key[1]: median(row[name]) for key, row in self.samples.items() if key[0] == database and name in row}

    def against_best_peer(self, database: str, name: str) -> str:
        """Return how many times better Rota is than the best peer, with the peer's name."""
        medians = self.medians(database, name)
        peers = {library: value for library, value in medians.items() if not library.startswith("Rota")}
        if "Rota" not in medians or not peers:
            return ""
        is_time = name.endswith(("p50", "p90", "startup"))
        best = (min if is_time else max)(peers, key=peers.get)
        return f"{_ratio(peers[best] / medians['Rota'] if is_time else medians['Rota'] / peers[best])} ({best})"

    def section(
        self, title: str, description: str, columns: dict[str, str], *, ranges: bool = False, label: str = "Library"
    ) -> str:
        """Return a Markdown section with these measurements, or an empty string if none was taken."""
        rows = [
            [database, library, *(_cell(row.get(name), ranges) for name in columns)]
            for (database, library), row in sorted(
                self.samples.items(), key=lambda item: [*SERVERS, cluster.DATABASE].index(item[0][0])
            )
            if row.keys() & columns
        ]
        return _section(title, description, ["Database", label], list(columns.values()), rows)


def _section(title: str, description: str, labels: list[str], columns: list[str], rows: list[list[str]]) -> str:
    return f"## {title}\n\n{description}\n\n{_table(labels, columns, rows)}" if rows else ""


def _table(labels: list[str], columns: list[str], rows: list[list[str]]) -> str:
    table = [[*labels, *columns], [*["---"] * len(labels), *["--:"] * len(columns)], *rows]
    return "".join(f"| {' | '.join(cells)} |\n" for cells in table)


def _summary(results: Results) -> str:
    """Return the section with Rota's ratios to the best peer, and to itself without a feature."""

    def divide(database: str, dividend: tuple[str, str], divisor: tuple[str, str]) -> str:
        first, second = (results.medians(database, name).get(library) for library, name in (dividend, divisor))
        return _ratio(first / second) if first and second else ""

    def against_celery_on_redis(database: str, name: str) -> str:
        rota, redis = results.medians(database, name).get("Rota"), results.medians("Redis", name).get(REDIS_BROKER)
        if not (rota and redis):
            return ""
        return f"{_ratio(redis / rota if name.endswith('p50') else rota / redis)} (on Redis)"

    pairs = {
        "Workflow steps, against DBOS": (("Rota", "step_rate"), ("DBOS", "step_rate")),
        "10 ms jobs in processes, against Celery": (("Rota (processes)", "io"), ("Celery (prefork)", "io")),
        "Enqueues from 8 threads, against no group commit": (
            ("Rota", "8 threads"),
            ("Rota (no group commit)", "8 threads"),
        ),
        **{
            f"Transport: batches of {name}, against harel": (("Rota (batches)", name), ("harel", name))
            for name in BATCHES
        },
        "Micro-batching, against a plain task": (("Rota", "microbatch"), ("Rota", "plain")),
        "40 groups, against no groups": (("Rota", "40 groups"), ("Rota", "No groups")),
        "40 ordered groups, against no groups": (("Rota", "40 ordered groups"), ("Rota", "No groups")),
    }
    rows = [
        [title, *(results.against_best_peer(each, name) for each in SERVERS)] for name, title in COMPARISONS.items()
    ]
    rows += [[title, *(divide(each, *pair) for each in SERVERS)] for title, pair in pairs.items()]
    rows += [[title, *(against_celery_on_redis(each, name) for each in SERVERS)] for name, title in BROKER.items()]
    description = "Rota's ratio to the best peer in each measurement. Above 1, Rota is ahead."
    return _section("Summary", description, ["Measurement"], list(SERVERS), [row for row in rows if any(row[1:])])


def _features(results: Results) -> str:
    """Return the section with each feature's cost at both sizes."""
    databases = [database for database in SERVERS if database != "Memory"]
    names = [name for row in results.samples.values() for name in row if name.startswith(features.PREFIX)]
    rows = []
    for name in dict.fromkeys(name.rpartition("|")[0] for name in names):
        cells = [
            _cell(results.samples.get((database, "Rota"), {}).get(f"{name}|{scale}"), with_range=False)
            for database in databases
            for scale in features.SCALES
        ]
        rows.append([*name.removeprefix(features.PREFIX).split("|"), *cells])
    description = (
        "CPU microseconds for each item, client plus server, at the given size and at ten times that. A worker's start "
        "and stop are included."
    )
    columns = [database if scale == 1 else f"× {scale}" for database in databases for scale in features.SCALES]
    return _section("Features", description, ["Item"], ["Size", *columns], rows)


def _ratio(value: float) -> str:
    return f"{value:,.0f}" if value >= 10 else f"{value:.2f}"


def _cell(samples: list[float] | None, with_range: bool) -> str:
    if not samples:
        return ""
    if with_range and len(samples) > 1:
        return f"{_number(median(samples))} ({_number(min(samples))}–{_number(max(samples))})"
    return _number(median(samples))


def _number(value: float) -> str:
    digits = 3 if value >= 100 else 2
    return f"{float(f'{value:.{digits}g}'):,.10g}"


def render_markdown(results: Results, command: str) -> str:
    servers = map(" ".join, results.versions.items())
    versions = ", ".join([*servers, *(f"{package} {version(package)}" for package in PACKAGES)])
    sections = [
        f"# Benchmark results\n\nGenerated by `{command}` on {date.today()} at commit {' and '.join(results.commits)}, "
        f"on {platform.system()} with {os.cpu_count()} cores and Python {platform.python_version()}. "
        f"Each figure is the median of {results.rounds} rounds of at least {timing.SECONDS:g} s. "
        f"See [the method](README.md).\n\n{versions}.\n",
        _summary(results),
        results.section("Throughput", "Jobs/s: median and range.", THROUGHPUT, ranges=True),
        results.section("Groups", "No-op jobs/s: median and range.", {name: name for name in GROUPINGS}, ranges=True),
        results.section(
            "Concurrent jobs",
            "Async jobs that wait a second, in one worker with 1,000 or 10,000 slots: median and range.",
            {
                f"{slots} slots{suffix}": f"{slots:,} slots: {title}"
                for slots in CONCURRENT_JOBS
                for suffix, title in (("", "jobs/s"), (" memory", "peak memory (MB)"))
            },
            ranges=True,
        ),
        results.section(
            "Enqueueing",
            "Jobs/s with one job per call, from threads or asyncio tasks in one process: median and range.",
            {mode: mode for mode in PRODUCERS},
            ranges=True,
        ),
        results.section("Latency and footprint", "Latency is from enqueue to job start at light load.", FOOTPRINT),
        results.section(
            "Start-up", "A program that enqueues one job and exits, with cached bytecode.", {"startup": "Time (ms)"}
        ),
        results.section(
            "Latency in a fleet",
            "Milliseconds from enqueue to job start, with Poisson arrivals. Jobs take 0.5 s, or 50 ms at 200 jobs/s.",
            {name: name for fleet in FLEETS for name in (f"{fleet}: p50", f"{fleet}: p90")},
        ),
        results.section(
            "Network latency",
            "With a round trip of 1 ms to the server. A transport cycle is an unbatched publish, claim and ack, at a "
            "backlog of 10.",
            NETWORK,
        ),
        results.section(
            "Event transport",
            "Cycles of publish, claim and ack per second, over up to ten groups.",
            {name: name for name in BACKLOGS},
        ),
        results.section(
            "Event transport in batches",
            "Events per second. Each group gets one event, and then all are claimed and acked. harel has no batches.",
            {name: name for name in BATCHES},
        ),
        results.section(
            "Micro-batching and streaming",
            "The function costs 20 ms per call plus 0.1 ms per item, and one call runs at a time.",
            FEATURES,
        ),
        results.section(
            "Rota as Celery's broker",
            "Celery's own worker runs no-op tasks in two child processes, with default prefetching: median and range.",
            {
                "early ack": "Tasks/s",
                "acks_late": "With `acks_late`",
                "delay": "`delay()`/s",
                "broker p50": "Latency, ms",
            },
            ranges=True,
        ),
        results.section("Workflow steps", "Ten concurrent workflows of 100 steps each.", WORKFLOWS, ranges=True),
        _features(results),
        results.section(
            "Scaling",
            "CPU microseconds, client plus server, for one enqueue, claim and ack. Groups share 200,000 waiting jobs.",
            {shape: shape for shape in SHAPES},
        ),
        results.section(
            "Cluster capacity",
            "The CPU time of all primaries for one queue with 16 partitions. Jobs are enqueued "
            f"{cluster.CHUNK} at a time, and drained by one worker.",
            {name: name for name in cluster.BACKLOG_COLUMNS},
            label="Primaries",
        ),
        results.section(
            "Workers on a cluster",
            f"On three primaries, first idle and then at a light load of {cluster.JOBS_PER_SECOND} jobs per second.",
            {name: name for name in cluster.WORKER_COLUMNS},
            label="Workers",
        ),
    ]
    return "\n".join(filter(None, sections))


def update_readme(results: Results, path: Path) -> None:
    """Replace the README's table of ratios."""
    databases = [database for database in SERVERS if database != "Memory"]
    rows = [
        [title, *(results.against_best_peer(each, name) for each in databases)] for name, title in README_ROWS.items()
    ]
    path.write_text(re.sub(r"\| Workload \|.*\n(\|.*\n)+", _table(["Workload"], databases, rows), path.read_text()))


def draw_chart(results: Results, path: Path) -> None:
    """Draw one bar chart for each throughput measurement, on linear axes that start at zero."""
    rows = {key: row for key, row in results.samples.items() if "noop" in row}
    databases = list(dict.fromkeys(database for database, _ in rows))
    positions = [index + 1.2 * databases.index(database) for index, (database, _) in enumerate(rows)]
    colors = ["#2563eb" if library.startswith("Rota") else "#a8b0bd" for _, library in rows]

    figure = Figure(figsize=(11, 4.3), layout="constrained")
    panels = figure.subplots(1, len(CHART), sharey=True)
    for panel, (name, title) in zip(panels, CHART.items(), strict=True):
        values = [median(row.get(name, [0])) for row in rows.values()]
        texts = [_number(value) if value else "" for value in values]
        panel.bar_label(panel.barh(positions, values, color=colors), texts, padding=3, fontsize=9)
        panel.set_title(title, loc="left", fontsize=11, fontweight="bold")
        panel.set(xticks=[], xlim=(0, max(values) * 1.45 or 1))
        panel.spines[:].set_visible(False)
        panel.tick_params(left=False)

    labels = {position: library for position, (_, library) in zip(positions, rows, strict=True)}
    for database in databases:
        labels[positions[[key[0] for key in rows].index(database)] - 0.9] = database
    panels[0].set_yticks(list(labels), labels.values())
    panels[0].invert_yaxis()
    for heading in panels[0].get_yticklabels()[len(rows) :]:
        heading.set_fontweight("bold")
    figure.supxlabel(f"Jobs per second on {os.cpu_count()} cores. Higher is better.", fontsize=9)
    with matplotlib.rc_context({"svg.hashsalt": "rota"}):
        figure.savefig(path, metadata={"Date": None})
