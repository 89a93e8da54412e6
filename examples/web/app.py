"""A web application (`uvicorn app:app`) and the task that makes its reports (`rota worker app`)."""

import asyncio
import os
import secrets
from statistics import fmean
from typing import Annotated, Any

from fastapi import FastAPI, Header, HTTPException
from itsdangerous import BadSignature, URLSafeSerializer
from pydantic import BaseModel, Field

import rota

app = FastAPI()
tasks = rota.App()
# Job IDs are easy to guess, so clients get signed ones.
signer = URLSafeSerializer(os.environ.get("SECRET_KEY") or secrets.token_hex(), salt="reports")


class Order(BaseModel):
    title: str
    numbers: list[float] = Field(min_length=1)


class Report(BaseModel):
    title: str
    mean: float


@tasks.task(timeout=30)
async def make_report(order: Order) -> Report:
    await asyncio.sleep(1)  # the real work
    return Report(title=order.title, mean=fmean(order.numbers))


@app.post("/reports", status_code=202)
async def order_report(order: Order, idempotency_key: Annotated[str | None, Header()] = None) -> dict[str, str]:
    result = await make_report.using(unique_key=idempotency_key, unique_for=86400).aenqueue(order)
    return {"id": signer.dumps(result.id)}


@app.get("/reports/{id}")
async def show_report(id: str) -> dict[str, Any]:
    try:
        job = await make_report.get_result(signer.loads(id)).arecord()
    except BadSignature:
        job = None
    if job is None:
        raise HTTPException(404, "there is no such report, or it was made more than an hour ago")
    return {"state": job.state, "result": job.result}
