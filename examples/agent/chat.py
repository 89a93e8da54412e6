"""Send a message to the agent, and print its answer as it arrives. Usage: python chat.py CUSTOMER TEXT"""

import sys
import uuid
from collections.abc import Iterator
from contextlib import closing, suppress

from agent import Message, app, conversation_key, converse, deliver

import rota

KEEP_ALIVE_SECONDS = 10


def send(customer: str, text: str) -> Iterator[dict[str, str] | None]:
    """Yield the events of the answer, or None whenever there has been none for a while."""
    message = Message(uuid.uuid4().hex, text)
    delivery = deliver.using(group=customer).enqueue(customer, message)
    while not is_delivered(delivery):
        yield None
    has_key = rota.JobFilter(key=conversation_key(customer))
    (job,) = app.store.queue("conversations").jobs(where=has_key, newest_first=True, limit=1)
    conversation, last_id = converse.get_result(job.id), None
    while True:
        try:
            for entry in conversation.stream(after=last_id, wait=KEEP_ALIVE_SECONDS):
                last_id = entry.id
                if entry.value["message"] == message.id:
                    if entry.value["event"] == "end":
                        return
                    yield entry.value
            return
        except TimeoutError:
            yield None


def is_delivered(delivery: rota.Result[None]) -> bool:
    with suppress(TimeoutError):
        delivery.get(wait=KEEP_ALIVE_SECONDS)
        return True
    return False


def main(customer: str, text: str) -> None:
    for event in send(customer, text):
        match event:
            case None:
                print("\n(still waiting)", end="", flush=True)
            case {"event": "start", "model": model}:  # A new call replaces any partial answer.
                print(f"\n[{model}] ", end="", flush=True)
            case {"event": "token", "text": token}:
                print(token, end="", flush=True)
    print()


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    with closing(app):
        try:
            main(*sys.argv[1:])
        except rota.JobDead as error:
            sys.exit(f"The conversation has failed: {error.message}")
