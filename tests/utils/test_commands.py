"""Suggested commands mean the same in every shell, whatever the names in them."""

from __future__ import annotations

import subprocess
from itertools import product

from rota.utils.commands import shell_join
from support.cli import split_like_fish

WORDS = ["".join(word) for size in range(5) for word in product("\\'\" ;$a", repeat=size)]


def test_sh_reads_back_every_word() -> None:
    script = shell_join("printf", r"%s\n", *WORDS)

    assert subprocess.check_output(["sh"], input=script, text=True).splitlines() == WORDS


def test_fish_reads_back_every_word() -> None:
    assert split_like_fish(shell_join(*WORDS)) == WORDS
