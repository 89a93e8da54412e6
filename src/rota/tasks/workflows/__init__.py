"""Durable workflows: tasks that store checkpoints, and replay them when they run again.

`api` has the methods that tasks call, and `run` the state and rules of one run. The I/O is in `_async`, from which
`_sync` is generated. `rota.model.checkpoints` describes what is stored.
"""
