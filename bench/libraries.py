"""The libraries under test, and how to start their workers."""

from dataclasses import dataclass, field, replace


@dataclass(frozen=True)
class Library:
    name: str
    database: str
    app: str
    worker: str
    """The arguments of `python -m` that start a worker."""
    concurrency: int
    """For no-op jobs, where fewer threads are often faster."""
    backlog: int
    """Enough no-op jobs to keep the worker busy for a second or more."""
    env: dict[str, str] = field(default_factory=dict)


ROTA = "rota worker {app}:app --quiet"
CELERY = "celery -A {app} worker -c {concurrency} -l ERROR --without-gossip --without-mingle --without-heartbeat"
DRAMATIQ = "dramatiq {app} --processes 1 --threads {concurrency}"
DRAMATIQ_ENV = {"dramatiq_queue_prefetch": "1000", "dramatiq_worker_timeout": "20"}
TASKIQ = (
    "taskiq worker {app}:broker --workers 1 --max-async-tasks {concurrency} --max-prefetch 100"
    " --ack-type when_executed --log-level ERROR"
)
HUEY = "huey.bin.huey_consumer {app}.huey --quiet --workers {concurrency} --delay 0.01 --max-delay 0.01 --no-periodic"

LIBRARIES = [
    Library("Rota", "Redis", "rota_app", ROTA, 10, 45_000),
    Library("Dramatiq", "Redis", "dramatiq_app", DRAMATIQ, 2, 5_000, DRAMATIQ_ENV),
    Library("Taskiq", "Redis", "taskiq_app", TASKIQ, 100, 5_000),
    Library("Rota (processes)", "Redis", "rota_app", ROTA, 2, 8_000, {"BENCH_PROCESSES": "1"}),
    Library("Celery (prefork)", "Redis", "celery_app", CELERY, 2, 1_500, {"C_FORCE_ROOT": "1"}),
    Library("Rota", "PostgreSQL", "rota_app", ROTA, 10, 35_000),
    Library("PgQueuer", "PostgreSQL", "pgqueuer_app", "{app}", 500, 20_000),
    Library("Procrastinate", "PostgreSQL", "procrastinate_app", "{app}", 20, 800),
    Library("Rota", "SQLite", "rota_app", ROTA, 10, 35_000),
    Library("huey", "SQLite", "huey_app", HUEY, 1, 4_000),
]
PRODUCER_LIBRARIES = [
    *(library for library in LIBRARIES if library.name != "Rota (processes)"),
    Library("Rota (no group commit)", "PostgreSQL", "rota_app", ROTA, 10, 0, {"BENCH_NO_GROUP_COMMIT": "1"}),
]
# Celery's own worker with its default prefetching, on its Redis transport and on Rota's.
BROKER_ENV = {"BENCH_PREFETCH_MULTIPLIER": "4", "C_FORCE_ROOT": "1"}
REDIS_BROKER = "Celery's transport"
CELERY_BROKERS = [
    Library(REDIS_BROKER, "Redis", "celery_app", CELERY, 2, 1_500, BROKER_ENV),
    *(
        Library("Rota", database, "celery_app", CELERY, 2, 1_500, BROKER_ENV | {"BENCH_ROTA_BROKER": "1"})
        for database in ("Redis", "PostgreSQL", "SQLite")
    ),
]
# In a fleet, a worker that prefetches would keep jobs from the idle ones.
FLEET_ENV = {"BENCH_NO_PREFETCH": "1", "C_FORCE_ROOT": "1"}
FLEET_LIBRARIES = [
    replace(library, worker=library.worker.replace("--max-prefetch 100", "--max-prefetch 0"), env=FLEET_ENV)
    for library in LIBRARIES
    if library.name in ("Rota", "Celery (prefork)", "Taskiq", "Procrastinate")
]
# Thousands of async jobs at once. PgQueuer is faster behind a semaphore, but smaller with its own limit, so both run.
CONCURRENT_LIBRARIES = [
    *(replace(library, env={"BENCH_ASYNC": "1"}) for library in LIBRARIES if library.name == "Rota"),
    Library("Taskiq", "Redis", "taskiq_app", TASKIQ, 0, 0, {"BENCH_BATCH_SIZE": "500"}),
    Library("PgQueuer", "PostgreSQL", "pgqueuer_app", "{app}", 0, 0),
    Library("PgQueuer (hard limit)", "PostgreSQL", "pgqueuer_app", "{app}", 0, 0, {"BENCH_HARD_LIMIT": "1"}),
]
FEATURES = {
    "plain": Library("Rota", "any database", "rota_features_app", ROTA, 1, 30),
    "microbatch": Library("Rota", "any database", "rota_features_app", ROTA, 1, 2_000, {"BENCH_MICROBATCH": "1"}),
}
GROUPINGS = {
    name: Library("Rota", "any database", "rota_groups_app", ROTA, 10, 20_000, env)
    for name, env in {
        "No groups": {"BENCH_GROUPS": "0"},
        "40 groups": {"BENCH_GROUPS": "40"},
        "40 ordered groups": {"BENCH_GROUPS": "40", "BENCH_ORDERED": "1"},
    }.items()
}
