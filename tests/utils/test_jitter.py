"""Rota's randomness is separate from the application's. Contract: Q8."""

from __future__ import annotations

import os
import random
import subprocess
import sys

import pytest

import rota


def test_global_generator_is_left_alone(url: str) -> None:
    state = random.getstate()
    app = rota.App(url)

    @app.task(max_attempts=2, backoff=0.001)
    def flaky() -> None:
        raise ConnectionError

    flaky.enqueue()
    app.run(burst=True, signals=False)
    app.close()

    assert random.getstate() == state


@pytest.mark.long
@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_forked_processes_do_not_retry_in_step() -> None:
    code = """if True:
        import os, rota
        queue = rota.open("memory://", clock=lambda: 0).queue("q", backoff=3600)
        child = os.fork()
        job_id = queue.enqueue(1)
        queue.claim_one().retry("down")
        os.write(1, b"%f " % queue.get_job(job_id).run_at)
        if child:
            os.wait()
    """
    first, second = subprocess.run([sys.executable, "-c", code], capture_output=True, check=True).stdout.split()
    assert first != second
