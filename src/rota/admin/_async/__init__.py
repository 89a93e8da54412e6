"""The actions and queries for the dashboard. `_sync`, which the CLI uses, is generated from this package."""
