"""The data model, and the rules that all engines share. Nothing here does I/O.

Start with `rows`, which the client and the engines exchange, and `rules`, which decides what happens to a job.
"""
