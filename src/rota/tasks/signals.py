"""The names and types of the values that a workflow can wait for."""

from __future__ import annotations

from typing import Any, Generic, TypeForm, TypeVar
from weakref import WeakSet

from rota.utils import validation
from rota.utils.exports import public

T = TypeVar("T")


@public()
class Signal(Generic[T]):
    """The name and type of a value that a workflow can wait for.

    A job receives each name at most once. For a series of values, use an `Inbox`.

    Args:
        name: Identifies the signal within a job.
        type: The value's type: any annotation that a task's parameter may have.

    Example:
        ```python
        approved = rota.Signal("approved", bool)

        rota.current_job().receive(approved, timeout=timedelta(days=3))  # In the task.
        publish.get_result(job_id).send(approved, True)  # Anywhere else.
        ```
    """

    def __init__(self, name: str, type: TypeForm[T]) -> None:
        self.name = validation.name(name, "name")
        self.type = type
        _signals.add(self)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r}, {self.type!r})"


@public()
class Inbox[T](Signal[T]):
    """A signal that a workflow can receive many times, in the order in which the values were sent.

    The task declares it with `@app.task(inbox=...)`. To wait for any of several kinds of message, use a union type.
    A timeout of `receive` closes the inbox, as does the task's return. From then on, `send` returns False.

    Args:
        name: Identifies the inbox within a job.
        type: The type of a message: any annotation that a task's parameter may have. A message cannot be `None`.

    Example:
        ```python
        chat = rota.Inbox("chat", str)

        while (message := job.receive(chat, timeout=600)) is not None:  # In the task.
            job.step(f"turn {next(turns)}", answer, message)
        agent.get_result(job_id).send(chat, "hello", key=message_id)  # Anywhere else.
        ```
    """


_signals: WeakSet[Signal[Any]] = WeakSet()


def recorded_types(name: str) -> list[Any]:
    """Return the types of this process's signals of that name."""
    return [signal.type for signal in _signals if signal.name == name]
