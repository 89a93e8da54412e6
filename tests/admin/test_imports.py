"""Only the commands that need `rota.admin` import it."""

import subprocess
import sys
from pathlib import Path


def test_enqueue_does_not_load_it(tmp_path: Path) -> None:
    arguments = ["enqueue", "q", "1", "--url", f"sqlite:///{tmp_path}/rota.db?durability=normal"]
    code = f"import sys; from rota.cli import main; print(main({arguments}), 'rota.admin' in sys.modules)"

    assert subprocess.check_output([sys.executable, "-c", code], text=True).split()[-2:] == ["0", "False"]
