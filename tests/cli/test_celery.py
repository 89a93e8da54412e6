"""Celery's messages and workers in the CLI."""

from __future__ import annotations

from pathlib import Path

import pytest

import rota
from rota.contrib.celery.bindings import QueueBinding, StoredBindings
from rota.model.rules import BINDINGS_QUEUE
from support.cli import Cli, Shell
from support.dashboard import report
from support.envelopes import BODY, CELERY_ID, HOSTILE_HEADERS, envelope, publish

BINDING = QueueBinding("orders", "topic", "order.#", "celery")


def test_celery_module_as_app_suggests_url(shell: Shell) -> None:
    (shell.directory / "shop.py").write_text("import celery\napp = celery.Celery()")

    assert "--url instead of --app" in shell.run("--app", "shop:app", "stats").err


def test_commands_show_the_task_and_not_the_envelope(cli: Cli, store: rota.Store) -> None:
    job = publish(store)
    store.queue("celery").claim_one().fail("rejected")

    for command in (["jobs", "celery"], ["dead"], ["show", str(job)]):
        out = cli.ok(*command).out
        assert all(text in out for text in ("shop.charge", CELERY_ID, "('Zoë', 42)", "{'card': 'visa'}")), out
        assert BODY not in out


@pytest.mark.parametrize("text", [CELERY_ID, "zoë"])
def test_search_finds_every_retry(cli: Cli, store: rota.Store, text: str) -> None:
    jobs = [publish(store, envelope(retries=retries)) for retries in range(2)]
    publish(store, envelope(id="other", argsrepr="()"))

    assert [job["id"] for job in cli.ok("jobs", "celery", "--search", text, "--json").json] == jobs


def test_hostile_headers(cli: Cli, store: rota.Store) -> None:
    jobs = [publish(store, envelope() | {"headers": each, "properties": each}) for each in HOSTILE_HEADERS]

    for command in (["jobs", "celery"], *(["show", str(job)] for job in jobs)):
        assert "\x1b" not in cli.ok(*command).out


def test_explanations(cli: Cli, store: rota.Store) -> None:
    acked, returned = publish(store), publish(store)
    store.queue("celery").claim_one().ack()
    store.queue("celery").claim_one().release(delay=60)

    assert "Celery acknowledged it" in cli.ok("explain", str(acked)).out
    assert "a queue of their own" in cli.ok("explain", str(returned)).out


def test_workers_are_listed_with_their_node_names(cli: Cli, store: rota.Store) -> None:
    assert "celery worker" in cli.ok("workers").out

    report(store, "celery", celery_node="celery@blue")

    assert "celery@blue" in cli.ok("workers").out


def test_bindings_are_hidden_and_left_alone(cli: Cli, store: rota.Store) -> None:
    StoredBindings(store).add(BINDING)
    (binding,) = store.queue(BINDINGS_QUEUE).jobs()

    for command in ("stats", "top", "doctor", "failures"):
        assert BINDINGS_QUEUE not in cli.ok(command).out
    for command in ("show", "cancel", "run-now", "purge"):
        assert cli(command, str(binding.id)).code
    cli.ok("run-now", "--state", "scheduled", "--yes")

    assert store.queue(BINDINGS_QUEUE).jobs() == [binding]


def test_copy_and_export_preserve_bindings(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    StoredBindings(store).add(BINDING)
    publish(store)
    copied, imported, file = f"sqlite:///{tmp_path}/copied.db", f"sqlite:///{tmp_path}/imported.db", f"{tmp_path}/dump"

    assert "Copied 1 job " in cli.ok("copy", "--to", copied).out
    assert "Exported 1 job " in cli.ok("export", file).out
    cli.url = imported
    cli.ok("import", file)

    for url in (copied, imported):
        with rota.open(url) as target:
            assert StoredBindings(target).of("orders") == [BINDING]
            assert BINDING in StoredBindings(target)
