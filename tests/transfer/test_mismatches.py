"""A job that waits for code that fits goes on waiting in a copy of its store. Contract: M1, K10."""

import pytest

import rota
from rota.testing import ManualClock
from support.cli import Cli

DAY = 86_400


def drain(store, account_type):
    app = rota.App(store)

    @app.task(backoff=lambda attempt, error: 60)
    def sync(account: account_type) -> None:
        raise ConnectionError

    app.drain(raises=False)


@pytest.mark.parametrize(
    "engine", ["sqlite", *(pytest.param(name, marks=pytest.mark.long) for name in ("postgresql", "valkey"))]
)
@pytest.mark.parametrize("command", ["copy", "export"])
def test_a_wait_that_follows_a_failed_attempt_survives_a_transfer(url, tmp_path, capsys, monkeypatch, command):
    target, file = f"sqlite:///{tmp_path}/target.db?durability=normal", str(tmp_path / "export.jsonl")
    clock, cli = ManualClock(4_000_000_000), Cli(url, capsys, monkeypatch)  # Ahead of the commands' real clock.
    with rota.open(url, clock=clock) as store:
        job_id = store.queue().enqueue({"account": "one"}, name="sync")
        for account_type in str, int:
            clock.advance(DAY)
            drain(store, account_type)
        before = store.queue().explain(job_id)
    assert "fit" in before.reason

    if command == "copy":
        cli.ok("copy", "--to", target)
    else:
        cli.ok("export", file)
        cli.ok("import", file, "--url", target)

    with rota.open(target, clock=clock) as store:
        assert store.queue().explain(job_id) == before
