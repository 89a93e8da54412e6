"""Ten requests at a time that enqueue in their PostgreSQL transactions, until they are told to stop."""

import os
import random
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg

import rota

URL = os.environ["ROTA_URL"]


def serve(number: int) -> None:
    """Most requests also take a unique key, first or last, and so lock the tables in either order."""
    with psycopg.connect(URL) as connection:
        while not Path("stop").exists():
            first, last = uuid.uuid4().hex, uuid.uuid4().hex
            queue.enqueue(first, unique_key=first if number % 3 == 1 else None, tx=connection)
            time.sleep(random.uniform(0.2, 0.6))
            queue.enqueue(last, unique_key=last if number % 3 == 2 else None, tx=connection)
            connection.commit()
            with open("committed.log", "a") as log:
                log.write(f"{first}\n{last}\n")


with rota.open(URL) as store, ThreadPoolExecutor(10) as threads:
    queue = store.queue("mails")
    list(threads.map(serve, range(10)))
