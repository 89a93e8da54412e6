"""Translation of driver exceptions. None of them leaves an engine, and no message contains a password."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable

from rota.errors import EngineBusy, EngineUnavailable, OutcomeUnknown, StoreClosed, TransactionError
from rota.utils.redaction import clear_locals

MAX_REDACTED_TOKENS = 16


class ErrorTranslator(ABC):
    """Builds the Rota exceptions for one store."""

    def __init__(self, url: str, secrets: Iterable[object]) -> None:
        self.url = url
        self.has_logged_in = False
        """After the first login, a rejected password is treated as temporary: it is probably being rotated."""
        self._secrets = [secret for secret in secrets if secret and isinstance(secret, str)]
        self._tokens: deque[str] = deque(maxlen=MAX_REDACTED_TOKENS)

    @abstractmethod
    def message(self, error: BaseException) -> str:
        """Return the driver's message, with the server's error code."""

    @abstractmethod
    def is_login_failure(self, error: BaseException) -> bool:
        """Return whether the password was missing or wrong."""

    def fetch_password(self, provider: Callable[[], str]) -> str:
        """Call the application's password function, and redact its result from later messages."""
        try:
            password = provider()
        except Exception as error:
            raise EngineUnavailable(
                f"{self.url}: the password function raised {type(error).__name__}: nothing was changed"
            ) from error
        if not isinstance(password, str):
            raise EngineUnavailable(
                f"{self.url}: the password function must return a str, got {type(password).__name__}", permanent=True
            )
        if password:
            self._tokens.append(password)
        return password

    def describe(self, error: BaseException) -> str:
        """Return the URL and the driver's message on one line."""
        message = " ".join(self._redact(self.message(error)).split())
        return f"{self.url}: {message.removesuffix('.') or type(error).__name__}"

    def cause(self, error: BaseException) -> BaseException | None:
        """Return the exception for `raise ... from`, or None if its traceback would reveal a password."""
        clear_locals(error)
        text = f"{error} {error.__cause__} {error.__context__}"
        return error if self._redact(text) == text else None

    def unavailable(self, error: BaseException) -> EngineUnavailable:
        """Report a statement that certainly had no effect."""
        permanent = not self.has_logged_in and self.is_login_failure(error)
        return EngineUnavailable(f"{self.describe(error)}: nothing was changed", permanent=permanent)

    def unknown(self, error: BaseException) -> OutcomeUnknown:
        """Report a write that may have taken effect."""
        return OutcomeUnknown(f"{self.describe(error)}: the change may or may not have happened")

    def pool_exhausted(self, timeout: float) -> EngineBusy:
        """Report that no connection became available."""
        return EngineBusy(
            f"{self.url}: all connections were in use for {timeout:g} seconds, so nothing was changed; "
            "raise the store's pool_size option"
        )

    def closed(self) -> StoreClosed:
        """Report a call on a closed store."""
        return StoreClosed(f"the store {self.url} is closed: open it again")

    def _redact(self, text: str) -> str:
        for secret in (*self._secrets, *self._tokens):
            text = text.replace(secret, "***")
        return text


def early_commit_error() -> TransactionError:
    """Return the error for an application that commits a store transaction through its connection."""
    return TransactionError(
        "tx.connection must not be committed, because a retry would repeat the writes before that commit: remove the "
        "commit, and let the with block end the transaction",
        permanent=True,
    )
