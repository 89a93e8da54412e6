"""What users open: stores, queues and transports, sync and async."""
