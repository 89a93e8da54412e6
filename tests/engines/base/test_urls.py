"""URL handling that does not depend on a server."""

from __future__ import annotations

import traceback
from pathlib import Path

import pytest

import rota
from rota.utils.redaction import redact_text


@pytest.mark.parametrize("scheme", ["sqlite+aiosqlite", "sqlite+pysqlite", "db+sqlite", "sqla+sqlite", "rota+sqlite"])
def test_sqlite_urls_of_other_libraries(scheme: str, sqlite_file: Path) -> None:
    with rota.open(f"{scheme}:///{sqlite_file}?timeout=20&check_same_thread=false") as store:
        store.queue("mail").enqueue("job")
    with rota.open(f"sqlite:///{sqlite_file}") as store:
        assert store.queue("mail").stats().pending == 1


def test_encrypted_sqlite_is_not_opened_unencrypted(sqlite_file: Path) -> None:
    with pytest.raises(ValueError, match="not the URL of an engine"):
        rota.open(f"sqlite+pysqlcipher:///{sqlite_file}")


@pytest.mark.parametrize("scheme", ["postgresql", "redis"])
def test_unknown_option_lists_the_valid_ones(scheme: str) -> None:
    with pytest.raises(ValueError, match=r"no option 'poolsize'.*pool_size.*socket_timeout"):
        rota.open(f"{scheme}://127.0.0.1:1?poolsize=3")


@pytest.mark.parametrize("scheme", ["postgresql+psycopg_async://", "redis://", "redis+cluster://", ""])
@pytest.mark.parametrize(
    "location",
    [
        "ada:s3cret@127.0.0.1:1",
        "ada:s3cret%zz@127.0.0.1:1",
        "ada:x@s3cret@127.0.0.1:1",
        "ada:x/s3cret#@127.0.0.1:1",
        "ada:s3cret?x@127.0.0.1:1",
        "127.0.0.1:1?password=s3cret",
        "127.0.0.1:1?password=x@s3cret&unknown=1",
        "127.0.0.1:1?password=s3cret&unknown=1",
    ],
)
def test_tracebacks_hide_the_password(scheme: str, location: str) -> None:
    with pytest.raises((ValueError, rota.EngineUnavailable)) as caught:
        rota.open(scheme + location)

    assert "s3cret" not in "".join(traceback.format_exception(caught.value))


def test_relative_sqlalchemy_url_survives_a_change_of_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "other").mkdir()
    monkeypatch.chdir(tmp_path)
    app = rota.App("sqlite+aiosqlite:///shop.db")
    monkeypatch.chdir("other")

    app.store.close()

    assert (tmp_path / "shop.db").exists()


def test_connection_string_is_masked_in_a_command_line() -> None:
    assert redact_text("rota purge --url 'host=db password=s3cret'") == "rota purge --url 'host=db password=***"
