"""`rota web`."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest
import uvicorn
from starlette.testclient import TestClient

import rota
from rota.cli import main
from rota.cli.errors import ExitCode
from support.cli import Cli


def test_missing_database_is_not_created(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(uvicorn.Server, "run", lambda server, sockets: None)
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("ROTA_URL", raising=False)
    args = "web", "--port", "0"

    assert main(args) == ExitCode.OK
    assert f"{tmp_path}/rota.db does not exist" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())

    rota.open().close()
    assert main(args) == ExitCode.OK
    assert capsys.readouterr().err == f"Dashboard for {tmp_path}/rota.db\n"


def test_token_stays_out_of_logs(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uvicorn.Server, "run", lambda server, sockets: None)
    monkeypatch.delenv("ROTA_WEB_TOKEN", raising=False)
    open_to_all = "web", "--port", "0", "--host", "0.0.0.0"

    assert re.search(r"/\?token=[\w-]{32}\n", cli.ok("web", "--port", "0").out)
    result = cli(*open_to_all)
    assert (result.code, result.out) == (ExitCode.USAGE, "")
    assert "set ROTA_WEB_TOKEN" in result.err
    monkeypatch.setenv("ROTA_WEB_TOKEN", "secret")
    result = cli(*open_to_all)
    assert (result.code, result.out) == (ExitCode.USAGE, "")
    assert "needs at least 16" in result.err
    monkeypatch.setenv("ROTA_WEB_TOKEN", "0123456789abcdef")
    assert cli.ok(*open_to_all).out.endswith("/?token=$ROTA_WEB_TOKEN\n")


@pytest.mark.parametrize(
    ("arguments", "users"),
    [
        ([], ["ada"]),
        (["--host", "localhost"], ["ada"]),
        (["--no-changes"], []),
        (["--host", "0.0.0.0"], []),
        (["--host", ""], []),  # Every interface.
        (["--host", "0.0.0.0", "--changes"], ["192.0.2.7"]),
    ],
)
def test_the_address_decides_who_may_act_and_under_what_name(
    cli: Cli, monkeypatch: pytest.MonkeyPatch, arguments: list[str], users: list[str]
) -> None:
    def pause_a_queue(server: uvicorn.Server, sockets: object) -> None:
        client = TestClient(server.config.app, client=("192.0.2.7", 50_000))
        client.get(f"/?token={'x' * 16}").raise_for_status()
        client.post("/actions/pause", data={"queue": "mails"}, headers={"Sec-Fetch-Site": "same-origin"})

    monkeypatch.setattr(uvicorn.Server, "run", pause_a_queue)
    monkeypatch.setenv("ROTA_WEB_TOKEN", "x" * 16)
    monkeypatch.setenv("LOGNAME", "ada")

    cli.ok("web", "--port", "0", *arguments)

    with rota.open(cli.url) as store:
        assert [entry.who.partition("@")[0] for entry in store.audit_log()] == users
        assert store.queue("mails").stats().paused == bool(users)


@pytest.mark.parametrize("missing", ["uvicorn", "jinja2"])
def test_missing_dependency_names_the_extra(missing: str, tmp_path: Path) -> None:
    code = f"import sys; sys.modules[{missing!r}] = None; from rota.cli import main; sys.exit(main(['web']))"
    ended = subprocess.run([sys.executable, "-c", code], cwd=tmp_path, capture_output=True, text=True, check=False)

    assert (ended.returncode, ended.stderr.count("\n")) == (ExitCode.USAGE, 1)
    assert f"needs the package {missing}: pip install 'rota-queue[web]'" in ended.stderr


@pytest.fixture
def pages(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> list[str]:
    """Make `rota web` run in `tmp_path`, add its job list to the result, and exit."""
    pages: list[str] = []

    def visit(server: uvicorn.Server, sockets: object) -> None:
        pages.append(TestClient(server.config.app).get(f"/jobs?token={'x' * 16}").text)

    monkeypatch.setattr(uvicorn.Server, "run", visit)
    monkeypatch.setenv("ROTA_WEB_TOKEN", "x" * 16)
    monkeypatch.delenv("ROTA_URL", raising=False)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    return pages


def test_url_may_say_to_create_the_store(pages: list[str]) -> None:
    url = "sqlite:///shop.db?create=true"
    with rota.open(url) as store:
        store.queue("mails").enqueue("welcome aboard")

    assert main(["web", "--port", "0", "--url", url]) == ExitCode.OK
    assert "welcome aboard" in pages[0]


@pytest.mark.parametrize("source", ["app = library", "app = rota.App(); app.include(library); del library"])
def test_the_apps_redaction_applies(
    source: str, pages: list[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "clinic.py").write_text(f"import rota\nlibrary = rota.App(redact=lambda job: 'withheld')\n{source}")
    monkeypatch.delitem(sys.modules, "clinic", raising=False)
    with rota.open() as store:
        store.queue("default").enqueue("diagnosis")

    assert main(["web", "--port", "0", "--app", "clinic"]) == ExitCode.OK
    assert "withheld" in pages[0]
    assert "diagnosis" not in pages[0]


def test_url_keeps_the_redaction_of_rota_app(pages: list[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    source = "import rota\napp = rota.App('postgresql://localhost/other', schema='own', redact=lambda job: 'withheld')"
    (tmp_path / "ward.py").write_text(source)
    monkeypatch.setenv("ROTA_APP", "ward")
    with rota.open() as store:
        store.queue("default").enqueue("diagnosis")

    assert main(["web", "--port", "0", "--url", "sqlite:///rota.db"]) == ExitCode.OK
    assert "withheld" in pages[0]
    assert "diagnosis" not in pages[0]


@pytest.mark.parametrize("is_broken", [False, True])
def test_a_librarys_redaction_spares_the_apps_task_modules(is_broken: bool, pages: list[str], tmp_path: Path) -> None:
    host = f"host_{is_broken}"
    (tmp_path / f"{host}.py").write_text(
        f"import rota\napp = rota.App(modules=['{host}_tasks'])\napp.include(rota.App(redact=lambda job: 'withheld'))"
    )
    tasks = f"from {host} import app\napp.task(lambda name: None, name='greet')"
    (tmp_path / f"{host}_tasks.py").write_text("import not_installed" if is_broken else tasks)
    with rota.open() as store:
        store.queue("default").enqueue({"name": "lovelace"}, name="greet")

    assert main(["web", "--port", "0", "--app", host]) == ExitCode.OK
    assert ("withheld" in pages[0]) == is_broken
    assert ("lovelace" in pages[0]) != is_broken
