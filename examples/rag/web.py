"""Takes questions, and streams each answer as server-sent events."""

import json
import os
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

# Job IDs are easy to guess, so the browser gets signed ones.
signer = URLSafeSerializer(os.environ.get("SECRET_KEY") or secrets.token_hex(), salt="answers")


async def page(request: Request) -> Response:
    return FileResponse(Path(__file__).with_name("index.html"))


async def ask(request: Request) -> Response:
    result = await answer.aenqueue((await request.body()).decode())
    return JSONResponse({"events": f"/answers/{signer.dumps(result.id)}"})


async def follow(request: Request) -> Response:
    try:
        result = answer.get_result(signer.loads(request.path_params["id"]))
    except BadSignature:
        return Response(status_code=404)
    # A browser sends this header when it reconnects.
    after = int(request.headers.get("last-event-id", 0))
    return StreamingResponse(events(result, after), media_type="text/event-stream")


async def events(result: rota.Result[str], after: int) -> AsyncIterator[str]:
    try:
        async for entry in result.astream(after=after):
            yield f"id: {entry.id}\ndata: {json.dumps({'run': entry.run, 'token': entry.value})}\n\n"
    except (rota.JobDead, ValueError):
        yield "event: end\ndata: failed\n\n"
    else:
        yield "event: end\ndata: done\n\n"


app = Starlette(routes=[Route("/", page), Route("/answers", ask, methods=["POST"]), Route("/answers/{id}", follow)])
