from rota._legacy import OLD
from rota._legacy import models as old
from rota.core import metrics, rules
from rota.core import models as new

TOKENS = {}


def convert(v, to=new):
    if isinstance(v, tuple) and type(v).__module__.endswith(".models") and hasattr(to, type(v).__name__):
        kind = getattr(to, type(v).__name__)
        return kind(*[convert(x, to) for x in v][: 8 if kind is old.JobFilter else len(kind._fields)])
    return type(v)(convert(x, to) for x in v) if type(v) in (list, tuple) else v


class Op:
    def __init__(self, raw, post=None, pre=lambda *a: a):
        self.raw, self.post, self.pre = raw, post or (lambda r: r), pre

    def __call__(self, *a, **k):
        return self.post(convert(self.raw(*convert(self.pre(*a), old), **k)))


def results(ids):
    return ids and [new.EnqueueResult(abs(i), i < 0) for i in ids]


class Part:
    def __init__(self, raw, engine=None):
        vars(self).update(raw=raw, engine=engine or raw)

    def __setattr__(self, name, value):
        setattr(self.raw, name, value)

    def __getattr__(self, name):
        raw = self.raw
        if name == "enqueue":
            return Op(raw.enqueue_many, results)
        if name == "options":
            return Op(raw.explain_input, lambda r: r.options, lambda: (None, None))
        if name == "report":
            return Op(raw.report, lambda r: {q: n for _, q, n in r})
        if name == "claim":
            return Op(raw.claim, lambda r: TOKENS.update({c.id: c.token for c in r}) or new.ClaimResult(r), lambda w, n, v, m, p=0: (w, n + p, v, m))
        value = getattr(raw, {"maintain": "look"}.get(name, name))
        return Op(value, results if name == "replace" else None) if callable(value) else value

    def is_incomplete(self):
        return False

    def list_jobs(self, where, limit, after, newest_first=False):
        if where.ids:
            rows = [r._replace(token=TOKENS.get(r.id, 0)) for r in map(self.get, where.ids) if r and r.state == where.state]
            return rows, None
        rows = self.jobs(where, limit, after)
        return rows, rows[-1].id if len(rows) == limit else None

    def metrics(self, queue, since, resolution, by_task):
        rows = self.tallies(queue, 120, by_task)
        if not by_task:
            rows = metrics.sum_by_queue(rows + [new.MetricRow(a, q, None, 0, 0, 0, 0, {}, n) for a, q, n in self.backlogs(queue, 120)])
        return [r for r in rows if r.at >= since]


class Runner(Part):
    def __getattr__(self, name):
        if name == "transfer":
            return Part(getattr(self.raw, "moving", None) or self.raw.transfer)
        if name == "store_id":
            return getattr(self.raw, "place", None) or self.raw.store_id
        value = getattr(self.raw, name)
        return Part(value) if name in ("batches", "schedules", "monitoring") else value

    def queue(self, name, *options):
        return Part(self.raw.queue(getattr(name, "raw", name), *options))

    def poll(self, queues):
        now = self.raw.now()
        return {q: new.NextDue(now, now) for q in queues}

    def begin(self):
        return Runner(self.raw.begin())

    async def begin_async(self):
        return Runner(await self.raw.begin_async())

    def adopt(self, *a, **k):
        return Runner(self.raw.adopt(*a, **k))

    async def call_async(self, op, *a, **k):
        if not isinstance(op, Op):
            return await self.raw.call_async(op, *a, **k)
        return op.post(convert(await self.raw.call_async(op.raw, *convert(op.pre(*a), old), **k)))

    async def claim_async(self, op, release, *a):
        return op.post(convert(await self.raw.claim_async(op.raw, lambda r: release(op.post(r)), *a)))


def wrap(engine):
    return Runner(engine) if type(engine).__module__.split(".")[2] in OLD else engine
