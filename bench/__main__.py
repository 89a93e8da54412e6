"""The benchmark command."""

import itertools
import signal
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import click

from bench import cluster, features, scaling, startup, transport, workflows, workloads
from bench.libraries import CELERY_BROKERS, CONCURRENT_LIBRARIES, FLEET_LIBRARIES, LIBRARIES, PRODUCER_LIBRARIES
from bench.report import Results, current_commit, draw_chart, render_markdown, update_readme
from bench.servers import SERVERS, Server

ROOT = Path(__file__).parent.parent
# This suite takes an hour, and compares no peers. So it runs only when it is named, and has a page of its own.
FEATURES = "features"


class Benchmark(NamedTuple):
    workload: str
    database: str
    library: str
    run: Callable[..., workloads.Samples]
    """Gets the database's `Server`, unless the benchmark starts its own."""

    def __str__(self) -> str:
        return f"{self.workload}: {self.library} on {self.database}"

    def matches(self, keyword: str) -> bool:
        """Return whether one of the comma-separated words names this benchmark's workload, database or library."""
        return not set(keyword.lower().split(",")).isdisjoint(
            f"{self.workload} {self.database} {self.library}".lower().split()
        )


def all_benchmarks(rounds: int) -> Iterator[Benchmark]:
    # A measurement's rounds are far apart, so that a slow minute on the machine affects only one of them.
    for _ in range(rounds):
        yield from one_round()
    for database in SERVERS:
        for shape in scaling.SHAPES:  # Filling these queues takes too long to repeat.
            yield Benchmark("scaling", database, "Rota", partial(scaling.cost_per_job, shape, rounds))


def feature_benchmarks(rounds: int) -> Iterator[Benchmark]:
    for _, database, case in itertools.product(range(rounds), ("Redis", "PostgreSQL", "SQLite"), features.CASES):
        yield Benchmark(FEATURES, database, case.__name__, partial(features.cost_per_item, case))


def one_round() -> Iterator[Benchmark]:
    for library in LIBRARIES:
        yield Benchmark("worker", library.database, library.name, partial(workloads.worker, library))
    for library in LIBRARIES:
        yield Benchmark("io", library.database, library.name, partial(workloads.io_jobs, library))
    for library in CELERY_BROKERS:
        yield Benchmark("broker", library.database, library.name, partial(workloads.celery_broker, library))
    for slots in workloads.CONCURRENT_JOBS:
        for library in CONCURRENT_LIBRARIES:
            run = partial(workloads.concurrent_jobs, library, slots)
            yield Benchmark("concurrent", library.database, library.name, run)
    for name in workflows.WORKFLOW_LIBRARIES:
        yield Benchmark("workflow", "PostgreSQL", name, partial(workflows.cost_per_step, name))
    for database in ("Redis", "PostgreSQL", "SQLite"):
        libraries = [library for library in PRODUCER_LIBRARIES if library.database == database]
        yield Benchmark("producers", database, "all", partial(workloads.producers, libraries))
        if database != "SQLite":
            libraries = [library for library in libraries if library in LIBRARIES]
            yield Benchmark("network", database, "all", partial(workloads.network, libraries))
            yield Benchmark("network", database, "harel", transport.network_cycles_per_second)
        yield Benchmark("startup", database, "all", partial(startup.milliseconds, database))
        yield Benchmark("groups", database, "Rota", workloads.groups)
        yield Benchmark("microbatch", database, "Rota", workloads.microbatch)
        yield Benchmark("stream", database, "Rota", workloads.stream)
    for database in SERVERS:
        yield Benchmark("transport", database, "all", transport.cycles_per_second)
        yield Benchmark("transport", database, "all", transport.batched_events_per_second)
    for fleet in workloads.FLEETS:
        for library in FLEET_LIBRARIES:
            yield Benchmark("fleet", library.database, library.name, partial(workloads.fleet, library, fleet))
    for primaries in cluster.PRIMARIES:
        yield Benchmark("cluster", cluster.DATABASE, "Rota", partial(cluster.cost_of_primaries, primaries))


def run_benchmark(benchmark: Benchmark, server: Server | None, results: Results) -> bool:
    """Add a benchmark's samples to the results. Return False if it failed."""
    started = time.monotonic()
    try:
        for library, measurements in benchmark.run(server) if server else benchmark.run():
            results.add(benchmark.database, library, measurements)
    except Exception:
        click.echo(f"{benchmark} failed:\n{traceback.format_exc()}", err=True)
        return False
    click.echo(f"{benchmark} took {time.monotonic() - started:.1f} s", err=True)
    return True


@click.command()
@click.argument("keywords", nargs=-1)
@click.option("--rounds", type=click.IntRange(min=1), default=3, show_default=True)
@click.option("--update", is_flag=True, help="Merge the results into those of the last run, and write the files.")
def main(keywords: tuple[str, ...], rounds: int, update: bool) -> None:
    """Run the benchmarks, and write bench/RESULTS.md, and the README's chart and table.

    With KEYWORDS, such as `worker,io sqlite`, run only the benchmarks that match all of them, and write no files.
    A comma separates alternatives. The keyword `features` selects another suite, and alone writes bench/FEATURES.md.
    """
    is_features = FEATURES in keywords
    suite, page = (feature_benchmarks, "FEATURES") if is_features else (all_benchmarks, "RESULTS")
    samples = ROOT / f"bench/.samples-{page.lower()}.json"
    benchmarks = [benchmark for benchmark in suite(rounds) if all(map(benchmark.matches, keywords))]
    if not benchmarks:
        raise click.UsageError(f"no benchmark matches {' '.join(keywords)!r}: name a workload, library or database")
    if update and not samples.exists():
        raise click.UsageError("there is no earlier run to update: run the whole suite first")

    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Otherwise, servers and workers would outlive the run.
    results = Results(commits=[current_commit()], rounds=rounds)
    with ExitStack() as stack:
        databases = dict.fromkeys(benchmark.database for benchmark in benchmarks if benchmark.database in SERVERS)
        servers = {database: stack.enter_context(SERVERS[database]()) for database in databases}
        results.versions = {name: server.version for name, server in servers.items() if server.version}
        missing = list(benchmarks)
        with suppress(KeyboardInterrupt):  # Keep what has been measured.
            for benchmark in benchmarks:
                if run_benchmark(benchmark, servers.get(benchmark.database), results):
                    missing.remove(benchmark)

    if update:
        results = Results.load(samples).updated_with(results)
    if is_published := update or set(keywords) <= {FEATURES}:
        results.save(samples)
    markdown = render_markdown(results, f"bench/run {FEATURES}" if is_features else "bench/run")
    click.echo(markdown)
    if is_published:
        (ROOT / f"bench/{page}.md").write_text(markdown)
        if not is_features:
            update_readme(results, ROOT / "README.md")
            draw_chart(results, ROOT / "docs/images/benchmark.svg")
    if missing:
        names = "; ".join(dict.fromkeys(map(str, missing)))
        raise click.ClickException(f"some benchmarks did not finish ({names}): repeat them with keywords and --update")


if __name__ == "__main__":
    main()
