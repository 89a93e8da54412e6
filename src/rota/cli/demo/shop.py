"""The sample shop behind `rota demo --web`. Edit it, and start your own worker with `rota worker shop`."""

import asyncio
import random
from datetime import timedelta

import rota

# By default, a job without a result is deleted as soon as it succeeds. Keep it for the dashboard instead.
app = rota.App(task_defaults={"keep_done": timedelta(minutes=10)})
app.queue("orders", ordered=True, on_dead="pause")
app.queue("images", max_running=2)

mail_server_is_up = True
parcel_returned = rota.Signal("parcel returned", bool)


class CardDeclined(Exception):
    """The bank refused the payment."""


class MailTimeout(Exception):
    """The mail server did not respond."""


@app.task(queue="orders", max_attempts=1)
async def charge(order: int, customer: int) -> None:
    """Charge an order. Each customer's orders are processed in sequence."""
    await asyncio.sleep(random.uniform(0.05, 0.4))
    check_card(order, customer)
    await send_receipt.aenqueue(order)


def check_card(order: int, customer: int) -> None:
    """Decline one customer's card, which pauses that customer's orders."""
    if customer == 31:
        raise CardDeclined(f"Cannot charge order {order}: the card has expired")


@app.task(queue="mail", max_attempts=2, backoff=2)
async def send_receipt(order: int) -> None:
    """Email the receipt for an order."""
    await asyncio.sleep(random.uniform(0.02, 0.2))
    deliver(order)


def deliver(order: int) -> None:
    """Pass a receipt to the mail server."""
    if not mail_server_is_up:
        raise MailTimeout("No response from smtp.example.com within 30 s")
    render_receipt({"order": order} if order % 50 == 0 else {"order": order, "vat_id": f"EU{order}"})


def render_receipt(invoice: dict[str, object]) -> str:
    """Format a receipt. This has a bug for you to fix: not every invoice has a VAT ID."""
    return f"Order {invoice['order']}, VAT ID {invoice['vat_id']}"


@app.task(queue="images")
async def resize(image: int) -> None:
    """Create a product photo's thumbnail."""
    await asyncio.sleep(random.uniform(1, 5))


@app.task(queue="images")
async def publish_catalog() -> None:
    """Publish the catalog once its batch of photos has been resized."""
    await asyncio.sleep(1)


@app.task(queue="webhooks", max_attempts=20, backoff=600)
def notify_warehouse(order: int) -> None:
    """Call a service that is down, so these jobs keep waiting for a retry."""
    raise ConnectionError("warehouse.example.com refused the connection")


def create_label(order: int) -> str:
    """Create a return label."""
    return f"RMA-{order}"


@app.task(queue="returns")
def restock(order: int, item: int) -> str:
    """Put a returned item back on its shelf."""
    return f"shelf {(order + item) % 40}"


def refund(order: int, customer: int) -> str:
    """Pay the money back to the customer's card."""
    check_card(order, customer)
    return f"refund-{order}"


def issue_voucher(order: int) -> str:
    """Create a voucher. The service cannot handle even order numbers, until you fix it."""
    if order % 2 == 0:
        raise ConnectionError("vouchers.example.com closed the connection")
    return f"voucher-{order}"


@app.task(queue="returns", backoff=1)
def return_order(order: int, customer: int) -> None:
    """A workflow: wait for a parcel, restock its items, and refund the customer one way or another."""
    job = rota.current_job()
    job.step("create label", create_label, order)
    if not job.receive(parcel_returned, timeout=timedelta(days=14)):
        return
    job.gather("restock", [restock.item(order, item) for item in range(3)])
    try:
        job.step("refund", refund, order, customer)
    except rota.StepFailed:
        job.step("issue voucher", issue_voucher, order)
    job.sleep("ask for feedback", timedelta(days=2))


@app.task
async def simulate_customers() -> None:
    """Place a few orders."""
    for _ in range(random.randint(0, 4)):
        order, customer = random.randint(10_000, 99_999), random.randint(1, 40)
        await charge.using(group=f"customer-{customer}").aenqueue(order, customer)
    await resize.aenqueue(random.randint(1, 999))


app.schedule(2, simulate_customers.item(), name="customers")
app.schedule("0 3 * * *", publish_catalog.item(), name="nightly-catalog")
