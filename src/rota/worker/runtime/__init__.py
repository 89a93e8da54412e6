"""The threads, event loop, signals and subprocesses that a worker runs on."""
