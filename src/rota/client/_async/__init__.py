"""The async client API, from which the sync API is generated."""
