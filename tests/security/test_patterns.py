"""Text from jobs is processed in linear time."""

from __future__ import annotations

from pathlib import Path

import pytest

from support.scripts import run_python

# At this size, a quadratic pattern needs many minutes, so the script's timeout ends it.
SCRIPT = r"""
from django.conf import settings
settings.configure()
from rota.contrib.django.results import decode_error
from rota.utils import redaction
from rota.utils import tracebacks

HEADER = "Traceback (most recent call last):\n"
UNITS = ['File "', '", line 1, in ', "A.", " (", " (, :1", " ", "'", "?", "a:/", "scram_", "password", "/lib/python3"]
for unit in UNITS:
    text = unit * (500_000 // len(unit)) + "!"
    for error in (text, f"{HEADER}{text}\nError: x", f'{HEADER}  File "{text}", line 1, in f\n{text}'):
        tracebacks.error_cause(error)
        tracebacks.error_message(error)
    for function in (tracebacks.parse_cause, decode_error, redaction.redact_text, redaction.redact_url):
        function(text)
"""


@pytest.mark.long
def test_crafted_text_does_not_cause_backtracking(tmp_path: Path) -> None:
    run_python(tmp_path, "-c", SCRIPT)
