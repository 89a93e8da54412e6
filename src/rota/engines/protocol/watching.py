"""What an engine keeps for operators."""

from __future__ import annotations

from typing import Protocol

from rota.core.models import AuditRow, BacklogRow, MemoryRow, MetricRow, OverviewRow, SearchRow, WorkerReport, WorkerRow


class MonitoringEngine(Protocol):
    r"""What workers report and people do.

    ## W. What operators see

    - **W1 workers.** Every running worker stores a sign of life when it starts and every 10 seconds: its host, version,
      process, queues, and the jobs that it runs. `store.workers()` lists them. A worker that ends is gone at once. One
      that was killed counts as lost when it has not been seen for 30 seconds, and is forgotten after 2 hours. This is
      for people: whether a claim is valid never depends on it (Q6).
    - **W2 tallies.** `store.tallies()` has the number of jobs that were done, were retried and died, and the seconds
      that they took, for each queue and minute of the store's clock, and on request for each task. Workers add their
      counts together with the sign of life, and add what the store could not take then to the next one. No count is
      added twice, so up to 10 seconds of them are missing after a worker was killed or a commit ended in
      `OutcomeUnknown`. A job that died because its last claim lapsed is counted up to 2 minutes later, by the worker
      that counts the ready jobs (W3).
    - **W3 backlogs.** `store.backlogs()` has the number of ready jobs of each queue, counted once a minute while a
      worker of the queue runs. Ready are pending jobs whose time has come, also those that wait behind others of their
      group, or for a limit or a suspension. They are counted up to 10,000, so this number means "or more".
    - **W4 actions.** `store.log_action(who, command)` notes what a person has done, as the command line that does the
      same. The command `rota` and the web page do so after each successful change. `store.audit_log()` lists the newest
      first; 10,000 are kept.
    - **W5 overview.** `store.overview()` has for each queue what shows whether it needs attention: the number of ready
      (W3) and running jobs, the age of the oldest ready one, and whether there are dead jobs or paused groups.
    - **W6 search.** `store.search("17")` finds the job with this id or key, and the group of this name, in all queues.
      Of a group, it finds jobs that wait, run or are dead, and a suspension.

    Tallies and backlogs are kept for 2 hours. A report is one short transaction, and wakes no waiting call.
    """

    def report(self, report: WorkerReport) -> list[BacklogRow]:
        """Store a worker's sign of life and add its counts, in one commit. Contract: W1, W2, W3.

        Returns the ready jobs of each queue that this report was the first to count in this minute.
        """

    def workers(self) -> tuple[int, list[WorkerRow]]:
        """Return the time and the workers, by id. Contract: W1."""

    def tallies(self, queue: str | None, minutes: int, by_task: bool) -> list[MetricRow]:
        """Return the counts of the last minutes with the present one, ordered by minute, queue and task.

        Without ``by_task``, those of all tasks of a queue are added up. Contract: W2.
        """

    def backlogs(self, queue: str | None, minutes: int) -> list[BacklogRow]:
        """Return the ready jobs in the last minutes with the present one, ordered by minute and queue. Contract: W3."""

    def overview(self) -> tuple[int, list[OverviewRow]]:
        """Return the time and how each queue is doing, by name. Contract: W5."""

    def memory(self) -> MemoryRow | None:
        """Return how full the memory is that holds the jobs, or ``None`` if it has no limit."""

    def search(self, text: str, job_id: int) -> list[SearchRow]:
        """Find jobs by id, and jobs and groups by key and name; ordered by queue, groups last. Contract: W6."""

    def log_action(self, who: str, command: str, queue: str | None, outcome: str | None, ids: str) -> None:
        """Note what a person has done. Contract: W4."""

    def audit_log(self, limit: int, before: int | None) -> list[AuditRow]:
        """Return the actions with ids below ``before``, newest first. Contract: W4."""
