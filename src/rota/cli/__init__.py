"""The `rota` command line. To add a command, define it in `commands/` and list it in `commands.SECTIONS`."""

from rota.cli.main import main

__all__ = ["main"]
