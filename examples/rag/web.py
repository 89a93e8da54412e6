"""Takes questions, and streams each answer as server-sent events."""

import json
import os
import re
import secrets
from collections.abc import AsyncIterator
from pathlib import Path

from itsdangerous import BadSignature, URLSafeSerializer
from rag import answer
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import FileResponse, JSONResponse, Response, StreamingResponse
from starlette.routing import Route

import rota

# Every answer waits for the same token quota, so one huge question would hold up all the others.
MAX_QUESTION_BYTES = 500

# Job IDs are easy to guess, so the browser gets signed ones.
signer = URLSafeSerializer(os.environ.get("SECRET_KEY") or secrets.token_hex(), salt="answers")


async def page(request: Request) -> Response:
    return FileResponse(Path(__file__).with_name("index.html"))


async def ask(request: Request) -> Response:
    body = b""
    async for chunk in request.stream():  # `request.body()` would hold an upload of any size in memory.
        body = (body + chunk)[: MAX_QUESTION_BYTES + 1]
    if len(body) > MAX_QUESTION_BYTES:
        return Response(f"A question can have at most {MAX_QUESTION_BYTES} bytes.", status_code=413)
    result = await answer.aenqueue(body.decode(errors="replace"))
    return JSONResponse({"events": f"/answers/{signer.dumps(result.id)}"})


async def follow(request: Request) -> Response:
    try:
        result = answer.get_result(signer.loads(request.path_params["id"]))
    except BadSignature:
        return Response(status_code=404)
    # A browser sends this header when it reconnects.
    after = request.headers.get("last-event-id", "0")
    if not re.fullmatch(r"[0-9]{1,15}", after):
        return Response("Last-Event-ID must be the ID of an event.", status_code=400)
    return StreamingResponse(events(result, int(after)), media_type="text/event-stream")


async def events(result: rota.Result[str], after: int) -> AsyncIterator[str]:
    try:
        async for entry in result.astream(after=after):
            yield f"id: {entry.id}\ndata: {json.dumps({'run': entry.run, 'token': entry.value})}\n\n"
    except rota.JobDead, ValueError:
        yield "event: end\ndata: failed\n\n"
    else:
        yield "event: end\ndata: done\n\n"


app = Starlette(routes=[Route("/", page), Route("/answers", ask, methods=["POST"]), Route("/answers/{id}", follow)])
