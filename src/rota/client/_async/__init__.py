"""The asyncio API. Run `python tools/generate.py` after editing it."""
