"""Temporary: lets engines that predate the current protocol run unchanged. Deleted once all four are ported."""

import re
import sys
from importlib.machinery import PathFinder, SourceFileLoader
from pathlib import Path

ENGINES = Path(__file__).parent.parent / "engines"
OLD = [n for n in ("memory", "sqlite", "postgres", "valkey") if "list_jobs" not in (ENGINES / n / "queue.py").read_text()]


class Loader(SourceFileLoader):
    def get_code(self, name):
        text = Path(self.path).read_text()
        text = re.sub(r"rota\.(core(?=\.models|\.rules)|engines\.protocol(?=\.moving)|engines\.base(?=\.deferred))", "rota._legacy", text)
        text = re.sub(r"(?m)^from rota.core import .*\brules\b.*", r"\g<0>; from rota._legacy import rules", text)
        text = text.replace("rota.engines.base import deferred", "rota._legacy import deferred").replace("reaches_others=False", "")
        return compile(text, self.path, "exec")


class Finder:
    def find_spec(self, name, path, target=None):
        if name.startswith(tuple(f"rota.engines.{n}" for n in OLD)) and (spec := PathFinder.find_spec(name, path)) and spec.origin:
            spec.loader = Loader(name, spec.origin)
            return spec


sys.meta_path.insert(0, Finder())
