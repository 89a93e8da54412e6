"""A web application that uses its store at import time, and answers each request with the ID of a new job."""

import sys
import threading

import rota

app = rota.App()


@app.task
def record(path: str) -> None:
    pass


for _ in range(20):
    record.enqueue("import")
app.store.queue("empty").claim_one(wait=0.05)

# uWSGI forks without Python's hooks, now and whenever it replaces a worker. Any other thread can deadlock the child.
assert "uwsgi" not in sys.modules or threading.active_count() == 1, threading.enumerate()


def wsgi(environ, start_response):
    job_id = record.enqueue(environ["PATH_INFO"]).id
    start_response("200 OK", [])
    return [str(job_id).encode()]


async def asgi(scope, receive, send):
    job_id = (await record.aenqueue(scope["path"])).id
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": str(job_id).encode()})
