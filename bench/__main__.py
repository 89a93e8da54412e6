"""The benchmark command."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

import click
from rich.progress import Progress

from bench.libraries import LIBRARIES
from bench.report import Results, draw_chart, render_markdown
from bench.scaling import SHAPES, cost_per_job
from bench.servers import SERVERS, Server
from bench.workflows import WORKFLOW_LIBRARIES, cost_per_step
from bench.workloads import WORKLOADS

ROOT = Path(__file__).parent.parent


class Benchmark(NamedTuple):
    workload: str
    database: str
    library: str
    run: Callable[[Server], dict[str, float]]

    def __str__(self) -> str:
        return f"{self.workload}: {self.library} on {self.database}"


def all_benchmarks(rounds: int) -> Iterator[Benchmark]:
    # Interleave the libraries, so that a slow minute on the machine does not single one out.
    for _ in range(rounds):
        for name, workload in WORKLOADS.items():
            for library in LIBRARIES:
                yield Benchmark(name, library.database, library.name, partial(workload, library))
        for name in WORKFLOW_LIBRARIES:
            yield Benchmark("workflow", "PostgreSQL", name, partial(cost_per_step, name))
    for database in SERVERS:
        for shape in SHAPES:
            yield Benchmark("scaling", database, "Rota", partial(cost_per_job, shape))


@click.command()
@click.argument("keywords", nargs=-1)
@click.option("--rounds", type=click.IntRange(min=1), default=3, show_default=True)
def main(keywords: tuple[str, ...], rounds: int) -> None:
    """Run the benchmarks, and write bench/RESULTS.md and the chart.

    With KEYWORDS, such as `noop sqlite`, run only the benchmarks that match all of them, and write no files.
    """
    benchmarks = [
        benchmark
        for benchmark in all_benchmarks(rounds)
        if all(keyword.lower() in str(benchmark).lower() for keyword in keywords)
    ]
    if not benchmarks:
        raise click.UsageError(f"no benchmark matches {' '.join(keywords)!r}: name a workload, library or database")

    results = Results()
    with ExitStack() as stack, Progress(auto_refresh=False) as progress:
        databases = dict.fromkeys(benchmark.database for benchmark in benchmarks)
        servers = {database: stack.enter_context(SERVERS[database]()) for database in databases}
        for benchmark in progress.track(benchmarks, description="Benchmarking"):
            measurements = benchmark.run(servers[benchmark.database])
            results.add(benchmark.database, benchmark.library, measurements)
            summary = ", ".join(f"{name} {value:.1f}" for name, value in measurements.items())
            progress.console.print(f"{benchmark}: {summary}", soft_wrap=True)

    versions = [f"{name} {server.version}" for name, server in servers.items() if server.version]
    markdown = render_markdown(results, versions, rounds)
    click.echo(markdown)
    if not keywords:
        (ROOT / "bench/RESULTS.md").write_text(markdown)
        draw_chart(results, ROOT / "docs/images/benchmark.svg")


if __name__ == "__main__":
    main()
