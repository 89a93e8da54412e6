"""`rerun`, `backfill` and `send` in an `atomic` block act like any enqueue. Contract: X4, F19, F22, S7."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django.db import transaction

import rota
from support.studio import CHAT, QUEUE, SCHEDULE, SECRET, TENANT, YEARS, Studio, said

from .project import Project
from .stores import SEPARATE_SERVERS, STORES, project_with

with_separate_store = pytest.mark.parametrize("site", ["separate"], indirect=True)
both_calls = pytest.mark.parametrize("call", ["rerun", "backfill"])


@pytest.fixture(params=[*STORES, *(pytest.param(name, marks=pytest.mark.long) for name in SEPARATE_SERVERS)])
def site(request: pytest.FixtureRequest) -> Iterator[Project]:
    with project_with(request.param, request) as site:
        yield site


def prepare(site: Project) -> Studio:
    site.app.queue(QUEUE, ordered=True)
    studio = Studio(site.app)
    studio.start("rerun", "backfill")
    return studio


def make_call(store: Any, call: str, done: int) -> Any:
    return store.rerun(done, from_step="draft") if call == "rerun" else store.schedules.backfill(SCHEDULE, *YEARS)


def pending(site: Project) -> list[int]:
    return [job.id for job in site.store.queue(QUEUE).jobs("pending")]


@pytest.mark.parametrize("is_async", [False, True], ids=["sync", "async"])
@pytest.mark.parametrize("ending", ["commit", "rollback", "savepoint"])
def test_the_calls_follow_the_block(site: Project, ending: str, is_async: bool) -> None:
    studio = prepare(site)
    done, chat = studio.results(studio.article)[0].id, studio.agent.enqueue(SECRET)
    studio.run()

    async def view() -> list[Any]:
        store = site.store.as_async()
        await chat.asend(CHAT, "hello", key="1")
        return [await make_call(store, "rerun", done), await make_call(store, "backfill", done)]

    with transaction.atomic(using=site.alias):
        with transaction.atomic(using=site.alias):
            if is_async:
                rerun, backfilled = async_to_sync(view)()
            else:
                chat.send(CHAT, "hello", key="1")
                rerun, backfilled = make_call(site.store, "rerun", done), make_call(site.store, "backfill", done)
            transaction.set_rollback(ending == "savepoint", using=site.alias)
        transaction.set_rollback(ending == "rollback", using=site.alias)

    if ending == "commit":
        assert {json.loads(json.dumps(rerun)), *backfilled} == set(pending(site)) - {chat.id}
        studio.run()
        assert (said(chat), said(studio.article.get_result(rerun))) == ([SECRET, "hello"], [f"{SECRET} draft"])
    else:
        assert (studio.run(), pending(site)) == (0, [chat.id])


@both_calls
def test_a_later_job_of_the_group_runs_later(site: Project, call: str) -> None:
    studio = prepare(site)
    done = studio.results(studio.article)[0].id

    with transaction.atomic(using=site.alias):
        make_call(site.store, call, done)
        site.store.queue(QUEUE).enqueue({"text": "later"}, name="article", group=TENANT)

    assert site.store.queue(QUEUE).claim_one().payload == {"text": SECRET}


@both_calls
@with_separate_store
def test_erasing_the_group_before_the_commit_is_refused(site: Project, call: str) -> None:
    studio = prepare(site)

    with transaction.atomic(using=site.alias):
        make_call(site.store, call, studio.results(studio.article)[0].id)
        with pytest.raises(rota.TransactionError):
            site.store.erase_group(TENANT)
