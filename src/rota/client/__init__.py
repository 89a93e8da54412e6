"""The core API: stores, queues, jobs and transports.

Methods that do I/O are written once, in `_async`, and `tools/generate.py` generates `_sync` from them. The modules at
this level are shared by both.
"""
