"""The recipes in the webhooks example."""

from __future__ import annotations

from unittest import mock

import pytest

from .helpers import DAY, HOUR, Load, run_to_the_end

PAGE = "../examples/webhooks/README.md"


@pytest.mark.parametrize("status", [301, 302, 303, 307, 308])
def test_a_redirected_webhook_is_retried(load: Load, receiver: str, status: int) -> None:
    hooks = load(PAGE, "# hooks.py")
    with hooks.app.testing() as jobs:
        hooks.send_webhook.enqueue(f"{receiver}/{status}", 1, "tea")
        hooks.app.drain(raises=False)

        assert [job.last_error for job in jobs.records("pending")] == [f"HTTP {status}"]


@pytest.mark.parametrize("wait", ["0", "1", "soon"])
def test_a_short_retry_after_does_not_use_up_a_webhooks_attempts(load: Load, receiver: str, wait: str) -> None:
    hooks = load(PAGE, "# hooks.py")
    with hooks.app.testing() as jobs:
        start = jobs.clock.now()
        result = hooks.send_webhook.enqueue(f"{receiver}/429/{wait}", 1, "tea")
        run_to_the_end(hooks.app, jobs)

        assert result.record().attempts == 20
        assert 5 * HOUR < jobs.clock.now() - start < 11 * HOUR


@pytest.mark.parametrize(("wait", "delay"), [(2 * HOUR, 2 * HOUR), (10**20, DAY)])
def test_a_long_retry_after_delays_a_webhook_by_up_to_a_day(load: Load, receiver: str, wait: int, delay: int) -> None:
    hooks = load(PAGE, "# hooks.py")
    with hooks.app.testing() as jobs:
        result = hooks.send_webhook.enqueue(f"{receiver}/429/{wait}", 1, "tea")
        hooks.app.drain(raises=False)

        assert result.record().run_at - jobs.clock.now() == delay


def test_webhooks_that_one_job_sends_have_different_keys(load: Load) -> None:
    hooks = load(PAGE, "# hooks.py")
    hooks.opener = mock.Mock()

    @hooks.app.task
    def send_all() -> None:
        for order in range(10):
            hooks.send_webhook("https://example.org", order, "tea")

    with hooks.app.testing():
        send_all.enqueue()
        hooks.app.drain()

    assert len({call.args[0].get_header("Idempotency-key") for call in hooks.opener.open.call_args_list}) == 10
