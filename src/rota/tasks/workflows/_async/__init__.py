"""Workflow operations for async tasks."""
