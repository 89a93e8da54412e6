"""The sync client API, generated from the async API."""
