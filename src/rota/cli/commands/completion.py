"""`rota completion`."""

from __future__ import annotations

import click
from click.shell_completion import BashComplete, FishComplete, ShellComplete, ZshComplete

from rota.cli import options

_SHELLS: dict[str, type[ShellComplete]] = {"bash": BashComplete, "zsh": ZshComplete, "fish": FishComplete}


@options.command()
@click.argument("shell", type=click.Choice(list(_SHELLS)))
@click.pass_context
def completion(ctx: click.Context, shell: str) -> None:
    """Print a shell completion script.

    Add the matching line to your shell's start-up file:

    \b
      eval "$(rota completion bash)"   # ~/.bashrc
      eval "$(rota completion zsh)"    # ~/.zshrc
      rota completion fish | source    # ~/.config/fish/config.fish
    """
    click.echo(_SHELLS[shell](ctx.find_root().command, {}, "rota", "_ROTA_COMPLETE").source())
