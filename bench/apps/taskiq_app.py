from taskiq_redis import RedisStreamBroker

from bench.apps import BATCH_SIZE, PREFETCH, URL, async_work

# consumer_id="0" also delivers the jobs enqueued before the worker started.
broker = RedisStreamBroker(
    URL,
    consumer_id="0",
    socket_timeout=None,  # The worker is suspended for several seconds while a large backlog is enqueued.
    xread_count=(BATCH_SIZE or 100) if PREFETCH else 1,
)
aenqueue = broker.task("work")(async_work).kiq
