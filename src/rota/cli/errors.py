"""Exit codes, and the errors that map to them."""

from __future__ import annotations

from enum import IntEnum

from rota import errors


class ExitCode(IntEnum):
    """The process's exit status. Scripts rely on these numbers."""

    OK = 0
    FAILED = 1
    USAGE = 2
    UNAVAILABLE = 3
    NOT_FOUND = 4
    UNKNOWN_OUTCOME = 5
    INTERRUPTED = 130
    BROKEN_PIPE = 141


EXIT_CODE_HELP = {
    ExitCode.OK: "Success, including a worker's graceful shutdown.",
    ExitCode.FAILED: "The command failed or was not confirmed.",
    ExitCode.USAGE: "Invalid option, value or payload.",
    ExitCode.UNAVAILABLE: "The store is missing, unreachable, busy or needs a migration.",
    ExitCode.NOT_FOUND: "No such job, queue, group, batch, schedule or file.",
    ExitCode.UNKNOWN_OUTCOME: "The connection broke during a write, which may have been committed.",
    ExitCode.INTERRUPTED: "Interrupted by Ctrl-C (for a worker, by a second Ctrl-C).",
    ExitCode.BROKEN_PIPE: "The output pipe was closed.",
}


class CommandError(Exception):
    """Ends the command with a message instead of a traceback. Invalid input raises `ValueError` instead."""


class NotFound(CommandError):
    """Something named on the command line does not exist."""


def exit_code_for(error: Exception) -> ExitCode:
    """Classify an error that ended a command."""
    match error:
        case NotFound():
            return ExitCode.NOT_FOUND
        case ValueError() | errors.PayloadError():
            return ExitCode.USAGE
        case errors.EngineUnavailable() | errors.EngineBusy() | errors.SchemaMismatch():
            return ExitCode.UNAVAILABLE
        case errors.OutcomeUnknown():
            return ExitCode.UNKNOWN_OUTCOME
    return ExitCode.FAILED


def signal_exit_code(number: int) -> int:
    """Return the status that shells report for a process ended by a signal."""
    return 128 + number
