import os

from taskiq_redis import RedisStreamBroker

from bench.apps import BATCH_SIZE, PREFETCH, URL, async_work

# consumer_id="0" also delivers the jobs enqueued before the worker started.
broker = RedisStreamBroker(
    URL,
    consumer_id="0",
    socket_timeout=None,  # The worker is suspended for several seconds while a large backlog is enqueued.
    xread_count=(BATCH_SIZE or 100) if PREFETCH else 1,
    # Without a limit, thousands of jobs that end together each open a connection for their ack.
    max_connection_pool_size=int(os.environ.get("BENCH_POOL_SIZE", 0)) or None,
)
aenqueue = broker.task("work")(async_work).kiq
