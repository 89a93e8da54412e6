"""Loads a recipe as a module, and serves the HTTP requests that recipes make."""

from __future__ import annotations

import re
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

import rota

from .helpers import Load, read_block


@pytest.fixture
def load(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Load:
    """A function that runs a page's block in a module, optionally only `until` its demonstration starts."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("no_proxy", "*")
    module = ModuleType("recipe")
    monkeypatch.setitem(sys.modules, "recipe", module)

    def load(page: str, marker: str, *, until: str = r"\Z", **names: Any) -> Any:
        vars(module).update(names, rota=rota)
        exec(re.split(until, read_block(page, marker), flags=re.MULTILINE)[0], vars(module))
        return module

    return load


class Receiver(BaseHTTPRequestHandler):
    """Answers `/STATUS` or `/STATUS/RETRY_AFTER`. Redirects lead to a page that answers 200."""

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, _, wait = self.path[1:].partition("/")
        self.send_response(200 if status == "truncated" else int(status))
        self.send_header("Content-Length", "10" if status == "truncated" else "0")
        self.send_header("Location", "/200")
        self.send_header("Retry-After", wait)
        self.end_headers()

    do_GET = do_POST

    def log_message(self, *args: Any) -> None:
        pass


@pytest.fixture(scope="module")
def receiver() -> Iterator[str]:
    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        thread = threading.Thread(target=server.serve_forever, args=[0.05])
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()
