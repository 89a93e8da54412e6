"""What `--arg` and `--set` learn from the app about its tasks' parameters and its handlers' codecs."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any

from rota.cli import apps, output
from rota.cli.errors import CommandError
from rota.client.bound_queue import BoundQueue
from rota.client.selection import PayloadReader
from rota.model.rows import JobRow
from rota.serialization.arguments import Signature

if TYPE_CHECKING:
    from rota.tasks.registry import Registry


class ArgumentReader(PayloadReader):
    """Matches `--arg` with the tasks of an app, which it imports on first use, and says when it had to do without."""

    def __init__(self, app: str | None) -> None:
        super().__init__(self._find_in_app)
        self._app = app
        self._handled: dict[str, BoundQueue] = {}

    @cached_property
    def _registry(self) -> Registry | None:
        if self._app is None:
            return None
        app = apps.load_app(self._app)
        try:
            apps.import_tasks(app, self._app)
        except CommandError as error:  # A broken deployment is when operators need to find its jobs.
            output.warn(f"{error}, so some default values are unknown.")
        return apps.registry(app)

    def _find_in_app(self, name: str | None) -> Signature | None:
        task = self._registry and self._registry.find(name)
        return task.signature if task else None

    def with_codec(self, queue: BoundQueue, job: JobRow) -> BoundQueue:
        """Return a handle with the codec of the queue's handler, if the job needs one that the store lacks."""
        if not queue.lacks_codec(job) or self._registry is None:
            return queue
        if queue.name not in self._handled:
            codec = next((each.codec for each in self._registry.find_handlers(queue.name) if each.codec), None)
            self._handled[queue.name] = BoundQueue(queue.session, queue.name, codec=codec)
        return self._handled[queue.name]

    def arguments(self, queue: BoundQueue, job: JobRow) -> Any:
        return super().arguments(self.with_codec(queue, job), job)

    def has_arguments(self, job: JobRow, payload: Any, wanted: Mapping[str, Any]) -> bool:
        earlier, is_match = self.skipped, super().has_arguments(job, payload, wanted)
        if self.skipped != earlier:
            advice = "To match a default value, pass an --app that has their task"
            if self._app is not None:
                advice = f"Its defaults are unknown, because {self._app} has no @app.task {job.name!r}"
            output.warn(f"--arg skipped {self.skipped}. {advice}.")
        return is_match
