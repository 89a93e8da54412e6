"""A small shop. `rota demo --web` works on its jobs; change it, and start a worker with `rota run shop`."""

from __future__ import annotations

import asyncio
import random

import rota

app = rota.App()
app.queue("orders", ordered=True, on_dead="pause")
app.queue("images", max_running=2)


class CardRefused(Exception):
    """The bank does not pay."""


class MailTimeout(Exception):
    """The mail server does not answer."""


mail_server_works = True


@app.task(queue="orders", max_attempts=1)
async def charge(order: int, customer: int) -> None:
    """Charge an order. The orders of a customer keep their order."""
    await asyncio.sleep(random.uniform(0.05, 0.4))
    check_card(order, customer)
    await send_receipt.aenqueue(order)


def check_card(order: int, customer: int) -> None:
    """Ask the bank."""
    if customer == 31:
        raise CardRefused(f"The card of customer {customer} has expired, so order {order} is not paid")


@app.task(queue="mails", max_attempts=2, backoff=2)
async def send_receipt(order: int) -> None:
    """Send the receipt for an order."""
    await asyncio.sleep(random.uniform(0.02, 0.2))
    deliver(order)


def deliver(order: int) -> None:
    """Hand a mail to the mail server."""
    if not mail_server_works:
        raise MailTimeout(f"No answer from 10.0.4.{order % 4} within 30 s")
    write_receipt({"order": order} if order % 50 == 0 else {"order": order, "vat_id": f"EU{order}"})


def write_receipt(invoice: dict[str, object]) -> str:
    """Return the text of a receipt."""
    return f"Order {invoice['order']}, VAT number {invoice['vat_id']}"


@app.task(queue="images", name="resize")
async def resize(image: int) -> None:
    """Make a photo smaller."""
    await asyncio.sleep(random.uniform(1, 5))


@app.task(queue="search")
async def sell() -> None:
    """Let some customers buy something."""
    for _ in range(random.randint(0, 4)):
        order, customer = random.randint(10_000, 99_999), random.randint(1, 40)
        await charge.using(group=f"customer-{customer}").aenqueue(order, customer)
    await resize.aenqueue(random.randint(1, 999))


app.schedule(2, sell.item(), name="sell")
