"""A shop's email, payment and report tasks, run by `celery -A shop_celery worker`."""

import json
from urllib.request import Request, urlopen

from celery import Celery, shared_task

app = Celery("shop", broker="amqp://localhost", backend="rpc://")


def post(path: str, **fields: object) -> dict[str, int]:
    """Send a request to one of the shop's services."""
    request = Request(f"http://localhost:8000/{path}", json.dumps(fields).encode())
    with urlopen(request, timeout=10) as response:
        return json.load(response)


@shared_task(autoretry_for=(OSError,), max_retries=4)
def send_mail(address: str, text: str) -> None:
    post("mails", address=address, text=text)


@shared_task(autoretry_for=(OSError,), max_retries=9, retry_backoff=10)
def charge(order: int, cents: int, address: str) -> None:
    post("payments", order=order, cents=cents)
    send_mail.delay(address, f"Order {order} is paid.")


@shared_task(autoretry_for=(OSError,), time_limit=60)
def build_report(month: str) -> dict[str, int]:
    return post("reports", month=month)


def place_order(order: int, cents: int, address: str) -> None:
    """Called by the website."""
    charge.delay(order, cents, address)
    send_mail.apply_async((address, f"How do you like order {order}?"), countdown=7 * 86400)


def cancel_order(order: int, address: str) -> None:
    """Called by the website."""
    send_mail.delay(address, text=f"Order {order} is cancelled.")


def import_orders(orders: list[tuple[int, int, str]]) -> None:
    """Called every night."""
    for order, cents, address in orders:
        charge.apply_async((order, cents, address), expires=86400)


def show_report(month: str) -> dict[str, int]:
    """Called by the admin site."""
    return build_report.delay(month).get(timeout=30)


if __name__ == "__main__":
    place_order(17, 995, "ada@example.org")
