"""What a worker tells operators: logs, metrics, traces and health checks."""
