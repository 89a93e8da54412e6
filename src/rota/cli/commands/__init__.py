"""The subcommands. Every module here is imported at start-up, so import rich, asyncio and the worker on use."""
