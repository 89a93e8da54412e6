"""Helpers for applications that use Django. They load without it, so any package can import them."""
