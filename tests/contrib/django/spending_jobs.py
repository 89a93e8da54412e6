"""The rate limiting guide's recipe as Django tasks. Import this once Django's settings name a backend."""

from __future__ import annotations

from contrib.django.jobs import task
from tasks import spending_app


@task
def recipe() -> None:
    spending_app.recipe()


@task
async def arecipe() -> None:
    await spending_app.arecipe()
