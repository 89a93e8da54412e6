"""The worker: claims jobs, runs their handlers and stores the outcomes.

A job passes through four components:

    Fetcher -> Dispatcher -> Executor -> Completer
    (claim)    (await slot)  (run)       (settle)

Meanwhile `Heartbeat` renews its lease and `Watchdog` enforces its timeout. Logs, metrics, tracing, reports and hooks
subscribe to `Events`. `Worker` wires these parts together, and `Runner` connects it to an app.
"""
