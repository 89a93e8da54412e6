"""What operators see and do, written once for the CLI and the dashboard.

An action first makes a `Plan`, which changes nothing. Carrying out that plan gives an `Outcome`, which feeds the
message, `--json` and the audit log. Start at `_async/actions.py`.
"""
