"""`python shop.py` enqueues jobs, and `rota worker shop` runs them."""

import logging

import rota

app = rota.App()
app.queue("orders", ordered=True)


@app.task
def send_mail(to: str) -> None:
    logging.info("mail to %s", to)


@app.task(queue="orders")
def change_order(event: str) -> None:
    job = rota.current_job()
    if event == "paid" and job.attempts == 1:
        raise rota.Retry(delay=1, reason="the bank did not answer")
    logging.info("%s %s", job.group, event)


if __name__ == "__main__":
    app.enqueue_many(send_mail.item(f"user-{number}@example.org") for number in range(3))
    for event in ("created", "paid", "sent"):
        for number in (1, 2):
            change_order.using(group=f"order-{number}").enqueue(event)
