"""The lock of the memory and SQLite engines. Contract: C11."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import rota
from rota.engines.base.mutex import Mutex
from support.wait import FOREVER


def test_an_exception_releases_the_mutex() -> None:
    mutex = Mutex()
    with pytest.raises(ZeroDivisionError):
        mutex.run(0, divmod, 1, 0)

    with ThreadPoolExecutor() as threads:
        assert threads.submit(mutex.run, 0, divmod, 7, 2).result() == (3, 1)


def test_reentry_fails_immediately_and_keeps_the_mutex_held() -> None:
    mutex = Mutex()

    def while_held() -> None:
        with pytest.raises(rota.EngineBusy, match="signal handler"):
            mutex.run(FOREVER, int)
        with ThreadPoolExecutor() as threads, pytest.raises(rota.EngineBusy, match="other threads"):
            threads.submit(mutex.run, 0.01, int).result()

    mutex.run(0, while_held)
