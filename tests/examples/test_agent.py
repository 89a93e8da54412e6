"""The chat agent, on real workers that are upgraded and killed. Contract: F19, F20, O1."""

from __future__ import annotations

from collections import Counter

import pytest

import rota
from releases import history
from releases.fleet import OLD, Fleet

from .programs import until

ANSWER = "This is turn {}, and you said: {}"
QUESTION = "Please overload the model"
CHAT = f'python chat.py acme "{QUESTION}"'


def last_answer(output: str) -> str:
    return output.rpartition("] ")[2].partition("\n")[0].strip()


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite"])
def test_conversations_survive_an_upgrade_and_a_killed_worker(example, url, tmp_path_factory) -> None:
    agent = example("agent")
    agent.environment["ROTA_URL"] = url
    agent.run('rota limit tokens:acme --rate "6000/m burst 500" --app agent')
    agent.run('rota limit tokens:globex --rate "2/m burst 1" --app agent')
    folder = tmp_path_factory.mktemp("previous")
    fleet = Fleet(folder, url, lambda version: history.check_out(version, folder))
    (folder / "before.py").write_text(
        "import rota\napp = rota.App()\napp.task(lambda: 0, name='old', queue='conversations')\n"
    )

    with rota.open(url) as store:
        deliveries, conversations = store.queue("deliveries"), store.queue("conversations")
        with fleet.start(OLD, "-m", "rota", "worker", "before", "--quiet") as old_worker:
            try:
                until(store.workers)
                worker = agent.start("rota worker agent")
                long_question = " ".join(["word"] * 20)
                first = agent.start('python chat.py acme "What is a lease?"', instead=long_question)
                (refused,) = until(lambda: [job for job in deliveries.jobs() if job.last_error])
                assert "Rota 0.2.0" in refused.last_error
                assert conversations.jobs() == []
            finally:
                old_worker.terminate()

        until(lambda: "] This" in first.output)
        worker.process.kill()
        second = agent.start(CHAT)
        agent.start("rota worker agent")
        assert last_answer(agent.run('python chat.py globex "Hello"')) == ANSWER.format(1, "Hello")
        waiting = agent.start('python chat.py globex "Hello again"')
        until(lambda: "tokens:globex" in agent.run("rota workflows --app agent"))
        until(lambda: first.process.poll() == second.process.poll() == 0)
        third = agent.run('python chat.py acme "What is a lease?"')

        # On a busy machine, the large model may time out, so only the answer to an overload has a known model.
        assert last_answer(first.output) == ANSWER.format(1, long_question)
        assert second.lines()[-1].strip() == "[small] " + ANSWER.format(2, QUESTION)
        assert last_answer(third) == ANSWER.format(3, "What is a lease?")
        assert "[large]" not in waiting.output
        (job,) = conversations.jobs(group="acme")
        events = [entry.value for entry in conversations.stream(job.id, follow=False)]
        large_calls = Counter(event["message"] for event in events if event.get("model") == "large")
        assert (len(large_calls), max(large_calls.values())) == (3, 2)
