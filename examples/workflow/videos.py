"""A durable workflow: encode a video in parallel, wait for a reviewer, then publish it."""

import logging
import os
from datetime import timedelta

import rota

app = rota.App(os.environ.get("ROTA_URL", "sqlite:///rota.db"))
approved = rota.Signal("approved", bool)


def probe(video: str) -> list[int]:
    logging.info("probing %s", video)
    return [480, 720, 1080]


@app.task(queue="encoding")
def encode(video: str, height: int) -> str:
    return f"{video}-{height}p.mp4"


def request_review(job_id: int) -> None:
    logging.info("to approve, run: rota signal %s approved true --app videos", job_id)


def announce(files: list[str]) -> None:
    logging.info("published %s", ", ".join(files))


@app.task
def publish(video: str) -> bool:
    job = rota.current_job()
    heights = job.step("probe", probe, video)
    files = job.gather("encode", [encode.item(video, height) for height in heights])
    job.step("request review", request_review, job.id)
    if not job.receive(approved, timeout=timedelta(days=3)):
        return False
    job.sleep("embargo", timedelta(seconds=1))
    job.step("announce", announce, files)
    return True


if __name__ == "__main__":
    print("enqueued job", publish.enqueue("intro").id)
