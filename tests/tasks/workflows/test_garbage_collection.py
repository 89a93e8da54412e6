"""The garbage collector can close a generator that has a step in its `finally` block, at almost any point."""

from pathlib import Path

from support.workers import run_script

SCRIPT = """
import faulthandler, gc, sys
import rota
from rota.tasks.workflows.run import Run

faulthandler.dump_traceback_later(20, exit=True)
sys.unraisablehook = lambda _: None
gc.disable()
create = Run.__init__
Run.__init__ = lambda self, job: (gc.collect(), create(self, job))[1]
app = rota.App("memory://")

class Pages:
    def __init__(self):
        self.job = rota.current_job()
        self.items = self.fetch()

    def fetch(self):
        try:
            yield self.job.step("page", int)
        finally:
            self.job.step("close", int)

@app.task
def first_page():
    next(Pages().items)

app.enqueue_many([first_page.item()] * 2)
print(app.drain())
"""


def test_a_collection_while_another_run_is_created_does_not_deadlock(tmp_path: Path) -> None:
    assert run_script(tmp_path, SCRIPT).stdout == "2\n"
