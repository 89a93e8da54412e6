"""An idempotency key that a micro-batch call builds from the job ID never passes from one item to another."""

import pytest

import rota


@pytest.mark.parametrize("retry", ["skips the paid item", "has another order", "reads the ID less often"])
def test_a_retry_gives_no_item_anothers_key(retry):
    app, payments, calls = rota.App("memory://"), {}, []

    @app.microbatch(size=2, wait=60, backoff=0, keep_done=60)
    def top_up(amounts: list[int]) -> None:
        calls.append(amounts)
        is_retry = len(calls) > 1
        if retry == "reads the ID less often" and not is_retry:
            assert not rota.current_job().id
        for amount in sorted(amounts, reverse=is_retry and retry == "has another order"):
            if retry == "skips the paid item" and amount in payments.values():
                continue
            key = f"shop-{rota.current_job().id}"
            if payments and not is_retry:
                raise ConnectionError
            payments.setdefault(key, amount)  # The provider ignores a key that it knows.

    results = app.enqueue_many([top_up.item(10), top_up.item(20)])
    app.run(burst=True, signals=False)

    assert sorted(calls[0]) == [10, 20]
    assert ([result.record().state for result in results], set(payments.values())) == (["done"] * 2, {10, 20})
    app.close()
