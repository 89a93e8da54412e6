"""A handle that was made before Django's test run cannot change the real store."""

from __future__ import annotations

import pytest
from django.db import transaction
from django.db.backends.base.base import NO_DB_ALIAS
from django.db.backends.signals import connection_created
from django.test import utils

from .stores import payloads, project_with


@pytest.mark.parametrize("store", ["sqlite", "separate"])
def test_an_early_handle_only_reads_during_a_test_run(store: str, request: pytest.FixtureRequest) -> None:
    with project_with(store, request) as site:
        early = site.store.queue("raw")
        early.enqueue("real")
        utils.setup_test_environment()
        try:
            for _ in ("before the test's store is open", "after"):
                with pytest.raises(RuntimeError, match="a test has replaced the store"):
                    early.claim_one()
                with transaction.atomic(using=site.alias), pytest.raises(RuntimeError, match="a test has replaced"):
                    early.enqueue("from a test")
                assert [job.payload for job in early.jobs()] == ["real"]
                site.store.queue("raw").enqueue("from a test")
                # On PostgreSQL, the runner makes such a connection to create the test database.
                connection_created.send(None, connection=site.connection.copy(NO_DB_ALIAS))
        finally:
            utils.teardown_test_environment()
        early.enqueue("after the run")
        assert payloads(site, "raw") == ["real", "after the run"]
