"""Tasks that run in a child process, and take only integers."""

import rota

app = rota.App("memory://")


@app.task(processes=True)
def sync(account: int) -> None: ...


@app.task(processes=True)
def order() -> int | None:
    return rota.current_job().receive(rota.Signal("payment", int), timeout=3600)
