"""The benchmark command."""

import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import click

from bench import features, scaling, transport, workflows, workloads
from bench.libraries import CELERY_BROKERS, CONCURRENT_LIBRARIES, FLEET_LIBRARIES, LIBRARIES, PRODUCER_LIBRARIES
from bench.report import Results, current_commit, draw_chart, render_markdown
from bench.servers import SERVERS, Server

ROOT = Path(__file__).parent.parent
SAMPLES = ROOT / "bench/.samples.json"


class Benchmark(NamedTuple):
    workload: str
    database: str
    library: str
    run: Callable[[Server], workloads.Samples]

    def __str__(self) -> str:
        return f"{self.workload}: {self.library} on {self.database}"

    def matches(self, keyword: str) -> bool:
        """Return whether one of the comma-separated words names this benchmark's workload, database or library."""
        return not set(keyword.lower().split(",")).isdisjoint(
            f"{self.workload} {self.database} {self.library}".lower().split()
        )


def all_benchmarks(rounds: int) -> Iterator[Benchmark]:
    # Interleave the libraries, so that a slow minute on the machine does not single one out.
    for _ in range(rounds):
        for library in LIBRARIES:
            yield Benchmark("worker", library.database, library.name, partial(workloads.worker, library))
        for library in CELERY_BROKERS:
            yield Benchmark("broker", library.database, library.name, partial(workloads.celery_broker, library))
        for slots in workloads.CONCURRENT_JOBS:
            for library in CONCURRENT_LIBRARIES:
                run = partial(workloads.concurrent_jobs, library, slots)
                yield Benchmark("concurrent", library.database, library.name, run)
        for name in workflows.WORKFLOW_LIBRARIES:
            yield Benchmark("workflow", "PostgreSQL", name, partial(workflows.cost_per_step, name))
    for library in LIBRARIES:
        yield Benchmark("io", library.database, library.name, partial(workloads.io_jobs, library, rounds))
    for database in ("Redis", "PostgreSQL", "SQLite"):
        libraries = [library for library in PRODUCER_LIBRARIES if library.database == database]
        yield Benchmark("producers", database, "all", partial(workloads.producers, libraries, rounds))
        if database != "SQLite":
            libraries = [library for library in libraries if library in LIBRARIES]
            yield Benchmark("network", database, "all", partial(workloads.network, libraries, rounds))
            yield Benchmark("network", database, "harel", partial(transport.network_cycles_per_second, rounds))
        yield Benchmark("groups", database, "Rota", partial(workloads.groups, rounds))
        yield Benchmark("features", database, "Rota", features.cost_per_item)
        yield Benchmark("microbatch", database, "Rota", workloads.microbatch)
        yield Benchmark("stream", database, "Rota", workloads.stream)
    for database in SERVERS:
        yield Benchmark("transport", database, "all", partial(transport.cycles_per_second, rounds))
        yield Benchmark("transport", database, "all", partial(transport.batched_events_per_second, rounds))
    for fleet in workloads.FLEETS:
        for library in FLEET_LIBRARIES:
            yield Benchmark("fleet", library.database, library.name, partial(workloads.fleet, library, fleet))
    for database in SERVERS:
        for shape in scaling.SHAPES:
            yield Benchmark("scaling", database, "Rota", partial(scaling.cost_per_job, shape))


def run_benchmark(benchmark: Benchmark, server: Server, results: Results) -> bool:
    """Add a benchmark's samples to the results. Return False if it failed."""
    started = time.monotonic()
    try:
        for library, measurements in benchmark.run(server):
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
    """Run the benchmarks, and write bench/RESULTS.md and the chart.

    With KEYWORDS, such as `worker,io sqlite`, run only the benchmarks that match all of them, and write no files.
    A comma separates alternatives.
    """
    benchmarks = [benchmark for benchmark in all_benchmarks(rounds) if all(map(benchmark.matches, keywords))]
    if not benchmarks:
        raise click.UsageError(f"no benchmark matches {' '.join(keywords)!r}: name a workload, library or database")
    if update and not SAMPLES.exists():
        raise click.UsageError("there is no earlier run to update: run the whole suite first")

    results = Results(commits=[current_commit()])
    with ExitStack() as stack:
        databases = dict.fromkeys(benchmark.database for benchmark in benchmarks)
        servers = {database: stack.enter_context(SERVERS[database]()) for database in databases}
        results.versions = {name: server.version for name, server in servers.items() if server.version}
        missing = list(benchmarks)
        with suppress(KeyboardInterrupt):  # Keep what has been measured.
            for benchmark in benchmarks:
                if run_benchmark(benchmark, servers[benchmark.database], results):
                    missing.remove(benchmark)

    if update:
        results = Results.load(SAMPLES).updated_with(results)
    markdown = render_markdown(results)
    click.echo(markdown)
    if update or not keywords:
        results.save(SAMPLES)
        page = ROOT / "bench/RESULTS.md"
        _, heading, cluster = page.read_text().partition("\n## Cluster capacity")  # Written by `bench.cluster`.
        page.write_text(markdown + heading + cluster)
        draw_chart(results, ROOT / "docs/images/benchmark.svg")
    if missing:
        names = "; ".join(dict.fromkeys(map(str, missing)))
        raise click.ClickException(f"some benchmarks did not finish ({names}): repeat them with keywords and --update")


if __name__ == "__main__":
    main()
