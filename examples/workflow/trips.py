"""A saga: book a trip step by step, and undo the bookings if a later step keeps failing."""

import logging

import rota

app = rota.App()


def reserve(item: str, trip: int) -> str:
    logging.info("trip %s: reserved the %s", trip, item)
    return f"{item}-{trip}"


def cancel(booking: str) -> None:
    logging.info("cancelled %s", booking)


def charge(card: str) -> None:
    if card == "unlucky":
        raise ConnectionError("the payment provider does not answer")


@app.task(max_attempts=3, backoff=0.5)
def book_trip(trip: int, card: str) -> bool:
    job = rota.current_job()
    bookings = []
    try:
        for item in ("flight", "hotel"):
            bookings.append(job.step(f"reserve {item}", reserve, item, trip))
        job.step("charge", charge, card)
    except rota.StepFailed:  # Raised only after the last attempt.
        for booking in reversed(bookings):
            job.step(f"cancel {booking}", cancel, booking)
        return False
    return True


if __name__ == "__main__":
    print("enqueued jobs", book_trip.enqueue(1, "valid").id, book_trip.enqueue(2, "unlucky").id)
