"""Workflow operations for sync tasks, generated from `_async` by `tools/make_sync.py`."""
