"""Regenerate every file that is derived from the source: `python tools/generate.py`."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent

# The sync API comes first, because the others import it. The sample stores come last, because they need servers.
GENERATORS = {
    "the sync API": "tools/make_sync.py",
    "the snapshot of the public API": "tests/packaging/public_api.py",
    "the CLI reference and llms.txt": "tools/make_docs.py",
    "the sample stores": "tests/releases/write.py",
}


def main() -> None:
    for subject, script in GENERATORS.items():
        print(f"Generating {subject}", flush=True)
        if subprocess.run([sys.executable, script], cwd=ROOT, check=False).returncode:
            sys.exit(f"Could not generate {subject}.")


if __name__ == "__main__":
    main()
