"""The Redis guide's steps for enabling the append-only file (AOF) on a server that already has jobs."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest
import redis
from runner import read_blocks

import rota
from rota.cli import main
from support.valkey import Server
from support.wait import until

from .helpers import DOCS, read_inline_code

PAGE = "operations/redis.md"


class ServerWithConfigFile(Server):
    """A server on which `CONFIG REWRITE` works."""

    def _config_file(self) -> list[Path]:
        file = self.folder / "server.conf"
        file.touch()
        return [file]


def read_commands(marker: str) -> list[list[str]]:
    """Return the words of each command in the guide's code block that contains `marker`."""
    (block,) = [block for block in read_blocks((DOCS / PAGE).read_text(encoding="utf-8")) if marker in block.text]
    return [line.split() for line in block.text.splitlines()]


def enable_aof(server: Server) -> None:
    """Run the guide's commands, and wait for the `INFO` fields that it names."""
    for command in read_commands("CONFIG SET appendonly"):
        assert server.execute(*command) == b"OK"
    expected = dict(zip(read_inline_code(PAGE, r"aof_\w+"), [0, 0, "ok"], strict=True))
    with redis.Redis("127.0.0.1", server.port) as client:
        until(lambda: expected.items() <= client.info("persistence").items())


@pytest.mark.parametrize("has_config_file", [True, False])
def test_jobs_survive_a_crash_after_enabling_the_aof(has_config_file: bool) -> None:
    with closing(ServerWithConfigFile() if has_config_file else Server()) as server:
        with rota.open(server.url()) as store:
            store.queue("emails").enqueue_many(range(50))
            # Make the first AOF take a second to write, as on a large server, so that skipping the wait loses the jobs.
            microseconds_per_key = 1_000_000 // server.execute("DBSIZE")
            assert server.execute("CONFIG", "SET", "rdb-key-save-delay", microseconds_per_key) == b"OK"

            enable_aof(server)
            assert (server.execute("CONFIG", "REWRITE") == b"OK") == has_config_file
            store.queue("emails").enqueue_many(range(50, 60))

        server.crash()
        options = [] if has_config_file else read_commands("redis-server --appendonly")[0][1:]
        server.start(*options)

        # Full durability refuses a server that has lost either setting.
        with rota.open(server.url().replace("snapshot", "full")) as store:
            assert [job.payload for job in store.queue("emails").jobs()] == list(range(60))


def test_messages_about_the_aof_lead_to_the_guide(
    caplog: pytest.LogCaptureFixture, capsys: pytest.CaptureFixture[str]
) -> None:
    with closing(Server()) as server:
        url = f"redis://127.0.0.1:{server.port}"
        with pytest.raises(rota.EngineUnavailable, match='under "Persistence" in the Redis guide') as refusal:
            rota.open(url)
        assert "CONFIG REWRITE" not in str(refusal.value)
        with rota.open(server.url()) as store:
            store.queue("emails").enqueue(1)
        rota.open(url).close()
        with pytest.raises(rota.EngineUnavailable) as refusal:
            rota.open(f"{url}?durability=full")
        main(["doctor", "--url", url])

        assert "\n## Persistence\n" in (DOCS / PAGE).read_text(encoding="utf-8")
        for message in (caplog.text, str(refusal.value), capsys.readouterr().out):
            assert 'steps under "Persistence" in the Redis guide' in message
            assert "CONFIG REWRITE" not in message  # It is safe only after the guide's wait.

        enable_aof(server)
        assert main(["doctor", "--url", f"{url}?durability=full"]) == 0
