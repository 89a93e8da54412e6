"""The errors of a server as errors of Rota (E). No driver's exception leaves an engine, and no message has a secret."""

from __future__ import annotations

from rota.errors import EngineUnavailable, OutcomeUnknown, RotaError


class ServerFailures:
    """Makes the errors for one address. No message contains one of the ``secrets``."""

    def __init__(self, shown: str, secrets: tuple[str, ...]) -> None:
        self.has_opened = False
        """Whether the store was opened. After that, a password is refused because it is being replaced."""
        self.shown = shown
        self._secrets = secrets

    def read_message(self, error: BaseException) -> str:
        """Return what the driver's error says, in one line."""
        return str(error).partition("\n")[0]

    def is_lasting(self, error: BaseException) -> bool:
        """Return whether another try would certainly fail, too."""
        return False

    def refuses_password(self, error: BaseException) -> bool:
        """Return whether the server has refused the password, or needs one."""
        raise NotImplementedError

    def describe(self, error: BaseException) -> str:
        """Return the URL and what the error says."""
        text = " ".join(self.read_message(error).split()) or type(error).__name__
        for secret in self._secrets:
            text = text.replace(secret, "***")
        return f"{self.shown}: {text}"

    def unavailable(self, error: BaseException) -> RotaError:
        """No connection could be made, or it was lost before anything changed."""
        lasting = self.is_lasting(error) or (not self.has_opened and self.refuses_password(error))
        return EngineUnavailable(f"{self.describe(error)}: nothing was changed", lasting=lasting)

    def unknown(self, error: BaseException) -> RotaError:
        """The connection was lost while the server may have been changing something."""
        advice = "the change may or may not have happened; repeat it with a key to be safe"
        return OutcomeUnknown(f"{self.describe(error)}: {advice}")
