"""The event loop, signals and subprocesses that a worker runs on."""
