"""Retrieval-augmented generation on PostgreSQL alone. `python rag.py` creates the tables and adds sample documents."""

import asyncio
import logging
import os
from collections.abc import Iterator

from psycopg_pool import ConnectionPool

import rota
from model import Model, StandIn

URL = os.environ["ROTA_URL"]
QUOTA = rota.Rate(3_000, per=60, burst=100)
MAX_ANSWER_TOKENS = 50
# Like a huge question, a huge document would use up the quota for hours.
MAX_CONTEXT_CHARACTERS = 1_000

SCHEMA = """
CREATE TABLE IF NOT EXISTS documents (id serial PRIMARY KEY, body text NOT NULL, embedding float8[]);

-- A change from any client embeds the document again. Many changes coalesce into one job.
CREATE OR REPLACE FUNCTION embed_document() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM rota.enqueue('embed', jsonb_build_object('item', NEW.id),
        queue => 'embeddings', unique_key => 'document:' || NEW.id, unique_until => 'start');
    RETURN NULL;
END $$;

CREATE OR REPLACE TRIGGER embed AFTER INSERT OR UPDATE OF body ON documents
FOR EACH ROW EXECUTE FUNCTION embed_document();
"""
# With pgvector, this is an index scan.
NEAREST = """
SELECT body FROM documents WHERE embedding IS NOT NULL
ORDER BY (SELECT sum(a * b) FROM unnest(embedding, %s::float8[]) AS pair (a, b)) DESC LIMIT 1
"""
SAMPLES = [
    "A lease gives one worker a job until its deadline, and heartbeats extend it while the task is running. If the "
    "worker crashes, the lease expires and another worker retries the job from the start.",
    "A dead letter is a job that has no attempts left. It is kept with its errors until you redrive or purge it.",
    *(f"Product {number} ships within {number % 5 + 1} days." for number in range(200)),
]

model: Model = StandIn()
logger = logging.getLogger("rag")

app = rota.App(URL)
# A short lease, so that a waiting reader does not wait long after a crash.
app.queue("answers", limits=["tokens"], visibility=5)


@app.resource
def database() -> Iterator[ConnectionPool]:
    with ConnectionPool(URL, min_size=1, max_size=4) as pool:
        yield pool


@app.microbatch(size=100, queue="embeddings")
def embed(ids: list[int]) -> None:
    with database().connection() as db:
        documents = db.execute("SELECT id, body FROM documents WHERE id = ANY (%s)", [ids]).fetchall()
    vectors = model.embed([body for _, body in documents])
    with database().connection() as db:
        # A document that has changed meanwhile has another job waiting.
        db.cursor().executemany(
            "UPDATE documents SET embedding = %s WHERE id = %s AND body = %s",
            [(vector, *document) for vector, document in zip(vectors, documents, strict=True)],
        )
    logger.info("embedded %d documents", len(documents))


def retrieve(question: str) -> str:
    with database().connection() as db:
        row = db.execute(NEAREST, model.embed([question])).fetchone()
    return row[0][:MAX_CONTEXT_CHARACTERS] if row else "There are no documents yet."


@app.task(queue="answers")
async def answer(question: str) -> str:
    job, context = rota.current_job(), await asyncio.to_thread(retrieve, question)
    estimate = len(f"{question} {context}".split()) + MAX_ANSWER_TOKENS
    await job.aspend("tokens", estimate)
    logger.info("admitted %d tokens", estimate)

    tokens = []
    async for token in model.generate(question, context, MAX_ANSWER_TOKENS):
        job.emit(token)
        tokens.append(token)
    await job.aspend("tokens", len(tokens) - MAX_ANSWER_TOKENS, wait=False)
    logger.info("refunded %d tokens", MAX_ANSWER_TOKENS - len(tokens))
    return "".join(tokens)


if __name__ == "__main__":
    app.store.set_limit("tokens", rate=QUOTA)
    with app.store.transaction() as tx:
        tx.connection.execute(SCHEMA)
        tx.connection.execute("INSERT INTO documents (body) SELECT unnest(%s::text[])", [SAMPLES])
    app.close()
