"""A web application that uses its store at import time, and answers each request with the ID of a new job."""

import rota

app = rota.App()


@app.task
def record(path: str) -> None:
    pass


record.enqueue("import")


def wsgi(environ, start_response):
    job_id = record.enqueue(environ["PATH_INFO"]).id
    start_response("200 OK", [])
    return [str(job_id).encode()]


async def asgi(scope, receive, send):
    job_id = (await record.aenqueue(scope["path"])).id
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": str(job_id).encode()})
