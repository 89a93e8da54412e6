"""Helpers that know nothing about queues: units, clocks, forks, redaction and formatting."""
