"""The actions and queries for the CLI, generated from `_async`."""
