"""The `rota` command line. To add a command, define it in `commands/` and list it in `main.SECTIONS`."""

from rota.cli.main import main

__all__ = ["main"]
