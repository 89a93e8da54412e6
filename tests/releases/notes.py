"""Writes notes in the internal queue: manual runs and successes of schedules, and a declared limit."""

import sys

import rota

app = rota.App()
app.queue("ticks", max_running=50)


@app.task(queue="ticks")
def tick() -> None: ...


for number in range(10):
    app.store.schedules.put(f"tick-{number}", "@yearly", tick.item())
for _ in range(int(sys.argv[1])):
    for number in range(10):
        app.store.schedules.run_now(f"tick-{number}")
    app.run(burst=True)
