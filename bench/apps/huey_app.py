from huey import SqliteHuey

from bench.apps import URL, work

huey = SqliteHuey(filename=URL.removeprefix("sqlite:///") + "-huey.db", fsync=True, results=False)
enqueue = huey.task()(work)
