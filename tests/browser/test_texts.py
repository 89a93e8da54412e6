"""What users have stored stays text, whatever it is."""

from __future__ import annotations

from playwright.sync_api import Page

import rota
from rota import JobSpec

from .crawling import crawl
from .shop import fail

SCRIPT = "<script>document.title = 'broken'</script>"
NAMES = [
    SCRIPT,
    "\"'><img src=x onerror=\"document.title = 'broken'\">",
    "..",
    "a/b?c=d&e=f#g%20+h;i\\j",
    "{{ 7 * 7 }}",
    "--all",
    "Größe 大 \u202e",
]


def test_names_and_texts_stay_what_they_are(page: Page, store: rota.Store) -> None:
    for name in NAMES:
        queue = store.queue(name, max_attempts=1)
        options = {"group": name, "name": name, "headers": {"x-name": name}}
        queue.enqueue_many([JobSpec({name: name}, **options, priority=5)] * 2)
        fail(queue, lambda name=name: {}[name])
        queue.enqueue(name, unique_key=name, **options)
        queue.pause(name, reason=name)
        queue.pause(reason=name)
        store.schedules.put(name, "0 4 * * *", JobSpec({name: name}, queue=name, name=name))
        store.schedules.pause(name, reason=name)
        store.log_action(name, name, queue=name, outcome=name)
    seen = set()

    for address in crawl(page, most=150):
        assert not page.locator("main :is(script, img), title:text('broken')").count(), address
        text = page.locator("main").inner_text()
        seen |= {name for name in NAMES if name in text}

    assert seen == {*NAMES}
