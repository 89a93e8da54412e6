"""Executors run handlers: in threads, on the event loop, in child processes, or inline for tests."""
