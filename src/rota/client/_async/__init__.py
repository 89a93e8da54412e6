"""The asyncio API. Run `python tools/make_sync.py` after editing it."""
