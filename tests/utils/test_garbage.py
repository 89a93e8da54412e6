"""Pausing the garbage collector, which belongs to the whole process."""

import gc
from contextlib import ExitStack

import pytest

from rota.utils.garbage import exclusive_collection
from support.forks import fork, join


def test_collection_resumes_when_the_last_pause_ends() -> None:
    with ExitStack() as first, ExitStack() as second:
        first.enter_context(exclusive_collection())
        second.enter_context(exclusive_collection())
        first.close()
        assert not gc.isenabled()
    assert gc.isenabled()


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_collection_resumes_in_a_forked_child() -> None:
    def check() -> None:
        assert gc.isenabled()

    with exclusive_collection():
        join(fork(check))
