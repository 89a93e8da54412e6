"""Sanitizing error text, and fingerprinting it so that similar failures can be grouped."""

from __future__ import annotations

import re
import traceback
from types import TracebackType

MAX_ERROR_BYTES = 64 * 1024
# Long tracebacks lose their middle: the start says where the error happened, and the end what it was.
_HEAD_LENGTH = 16_000
_TAIL_LENGTH = 40_000
_MAX_CAUSE_CHARACTERS = 300
_MAX_CAUSE_BYTES = 600  # Fits in a PostgreSQL index entry alongside the longest queue name.

# Errors quote user input, so these patterns must run in linear time. Anchors and atomic groups limit backtracking.
# Inside an exception group, lines are prefixed with "|" or "+".
_TRACEBACK_HEADER = re.compile(r"^[ |+]*(?:Exception Group )?Traceback \(most recent call last\):\n", re.MULTILINE)
_EXCEPTION_LINE = re.compile(r"^(?: *\| )?([\w.<>]+(?::.*)?)$", re.MULTILINE)
# The marker that a worker leaves in a truncated traceback, and the partial line after it.
_TRUNCATION_MARKER = re.compile(r"^\[… \d+ characters [a-z ]+ …\]\n.*\n", re.MULTILINE)
_FRAME = re.compile(r'^[ |+]*File "(.+)", line (\d{1,9}), in (.+)', re.MULTILINE)
_LIBRARY_ROOT = re.compile(r".*[/\\](?:(?:site|dist)-packages|lib[/\\]python3[^/\\]*|Lib)[/\\][^/\\]*|<frozen")
_EXCEPTION_TYPE = re.compile(r"^(?=(?:\w+\.)*[A-Z])([\w.<>]+)(?:: |$)")
_CLASS_NAME = re.compile(r".[A-Z][a-z]|Exception")
_QUOTED = re.compile(r"""(?<!\w)(?:'[^']*'|"[^"]*"|`[^`]*`)(?!\w)""")
_CAUSE_WITH_LOCATION = re.compile(r"(?>(.+?) \()((?>.+?, ).+:\d+)\)")


def clean_error(error: str | BaseException | None, name: str = "error") -> str | None:
    """Return an error as text that every engine can store, or `None` if it is empty.

    NUL characters and lone surrogates are replaced, and the text is truncated to `MAX_ERROR_BYTES`.
    """
    if error is None:
        return None
    text = _format_exception(error) if isinstance(error, BaseException) else error
    if not isinstance(text, str):
        raise TypeError(f"{name} must be a str, an exception or None, got {error!r}")
    encoded = text[:MAX_ERROR_BYTES].replace("\0", "\ufffd").encode(errors="surrogatepass")
    return _truncate(encoded.decode(errors="replace"), MAX_ERROR_BYTES) or None


def format_traceback(error: BaseException, frames: TracebackType | None) -> str:
    """Format an error for storage. Never raises, since its job must be settled regardless."""
    try:
        text = "".join(traceback.format_exception(type(error), error, frames)).rstrip()
    except Exception:
        text = clean_error(error) or type(error).__name__
    if (excess := len(text) - _HEAD_LENGTH - _TAIL_LENGTH) > 0:
        return f"{text[:_HEAD_LENGTH]}\n[… {excess} characters omitted …]\n{text[-_TAIL_LENGTH:]}"
    return text


def split_error(error: str) -> tuple[str, str]:
    """Split the last traceback in `error` into its frames and its exception. Other text has no frames."""
    start = max((header.end() for header in _TRACEBACK_HEADER.finditer(error)), default=len(error))
    traceback = _TRUNCATION_MARKER.sub("", error[start:], count=1)
    exception = _EXCEPTION_LINE.search(traceback)
    if exception is None:
        return "", error.strip()
    return traceback[: exception.start()], traceback[exception.start(1) :]


def parse_error(error: str) -> tuple[str | None, str]:
    """Return the name of a stored error's exception class, if it has one, and its message."""
    frames, exception = split_error(error)
    first_line, newline, rest = exception.rstrip("\n").partition("\n")
    name, separator, message = first_line.partition(": ")
    # Without a traceback, "CardError: declined" was an exception, but "Stripe: declined" is more likely a message.
    if frames or (separator and _EXCEPTION_TYPE.match(first_line) and _CLASS_NAME.search(name)):
        return name.rpartition(".")[2], message + newline + rest
    return None, exception


def error_line(error: str) -> str:
    """Return the first line of an error's exception, such as `KeyError: 'id'`."""
    _, exception = split_error(error)
    return exception.partition("\n")[0]


def error_message(error: str) -> str:
    """Return the first line of an error's message, without the exception type."""
    return _EXCEPTION_TYPE.sub("", error_line(error), count=1)


def error_cause(error: str) -> str:
    """Return a short, printable fingerprint that is the same for similar errors.

    For a traceback, this is the exception type and the innermost frame in application code. For other text, it is the
    first line with numbers and quoted values masked.
    """
    frames, exception = split_error(error)
    line = _printable(exception.partition("\n")[0][:_MAX_CAUSE_CHARACTERS])
    if location := _application_frame(frames):
        exception_type = line.partition(":")[0].rpartition(".")[2]
        cause = f"{exception_type[:80]} ({_printable(location)})"
    else:
        cause = _mask_values(line) or "failed"
    return _truncate(cause, _MAX_CAUSE_BYTES)


def parse_cause(cause: str) -> tuple[str, str | None]:
    """Split a fingerprint into its exception type (or message) and its location."""
    if match := _CAUSE_WITH_LOCATION.fullmatch(cause):
        return match[1], match[2]
    if match := _EXCEPTION_TYPE.match(cause):
        return match[1].rpartition(".")[2], None
    return cause, None


def _application_frame(traceback: str) -> str | None:
    """Describe the innermost frame outside libraries. The package where the job started is never a library."""
    frames = _FRAME.findall(traceback)
    if not frames:
        return None
    application = (None, _library_root(frames[0][0]))
    frames = [frame for frame in frames if _library_root(frame[0]) in application]
    path, line, function = frames[-1]
    # Attribute "<lambda>" and "<listcomp>" to the enclosing function.
    function = next((name for file, _, name in reversed(frames) if file == path and name[0] != "<"), function)
    # Keep only the package name, since the deployment directory can change with each release.
    *directories, filename = re.split(r"[/\\]", path)
    if directories and directories[-1].isidentifier():
        filename = f"{directories[-1]}/{filename}"
    return f"{function[:80]}, {filename[-80:]}:{line}"


def _library_root(path: str) -> str | None:
    match = _LIBRARY_ROOT.match(path)
    return match[0] if match else None


def _mask_values(line: str) -> str:
    exception_type = _EXCEPTION_TYPE.match(line)
    start = exception_type.end() if exception_type else 0
    words = _QUOTED.sub("…", line[start:]).split()
    message = " ".join("…" if any(map(str.isdigit, word)) else word for word in words)
    return (line[:start] + re.sub(r"…(?: …)+", "…", message)).strip()


def _format_exception(error: BaseException) -> str:
    try:
        message = str(error)
    except Exception:
        message = "<its message cannot be shown>"
    return f"{type(error).__name__}: {message}" if message else type(error).__name__


def _printable(text: str) -> str:
    return "".join(character if character.isprintable() else " " for character in text)


def _truncate(text: str, max_bytes: int) -> str:
    return text.encode()[:max_bytes].decode(errors="ignore")
