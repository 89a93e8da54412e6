"""Durable workflows: tasks that store checkpoints, and replay them when they run again.

`api` has the methods that tasks call, and `run` ties together the state of one run: `progress`, `calls`, `failures`
and `cancellation`. The I/O is in `_async`, from which `_sync` is generated.
`rota.model.checkpoints` describes what is stored.
"""
