"""The blocking API. Except for `runtime.py`, it is generated from `_async` by `tools/make_sync.py`."""
