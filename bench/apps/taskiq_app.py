from taskiq_redis import RedisStreamBroker

from bench.apps import PREFETCH, URL, async_work

# consumer_id="0" also delivers the jobs enqueued before the worker started.
broker = RedisStreamBroker(URL, consumer_id="0", xread_count=100 if PREFETCH else 1)
aenqueue = broker.task("work")(async_work).kiq
