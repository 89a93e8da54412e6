"""A shop's email, payment and report tasks, run by `rota worker shop_rota`."""

import json
from urllib.request import Request, urlopen

import rota

app = rota.App()


def post(path: str, **fields: object) -> dict[str, int]:
    """Send a request to one of the shop's services."""
    request = Request(f"http://localhost:8000/{path}", json.dumps(fields).encode())
    with urlopen(request, timeout=10) as response:
        return json.load(response)


@app.task(retry_on=OSError, max_attempts=5)
def send_mail(address: str, text: str) -> None:
    post("mails", address=address, text=text)


@app.task(retry_on=OSError, max_attempts=10, backoff=10)
def charge(order: int, cents: int, address: str) -> None:
    post("payments", order=order, cents=cents)
    send_mail.enqueue(address, f"Order {order} is paid.")


@app.task(retry_on=OSError, max_attempts=4, timeout=60)
def build_report(month: str) -> dict[str, int]:
    return post("reports", month=month)


def place_order(order: int, cents: int, address: str) -> None:
    """Called by the website."""
    charge.enqueue(order, cents, address)
    send_mail.using(delay=7 * 86400).enqueue(address, f"How do you like order {order}?")


def cancel_order(order: int, address: str) -> None:
    """Called by the website."""
    send_mail.enqueue(address, text=f"Order {order} is cancelled.")


def import_orders(orders: list[tuple[int, int, str]]) -> None:
    """Called every night."""
    for order, cents, address in orders:
        charge.using(expires=86400).enqueue(order, cents, address)


def show_report(month: str) -> dict[str, int]:
    """Called by the admin site."""
    return build_report.enqueue(month).get(wait=30)


if __name__ == "__main__":
    place_order(17, 995, "ada@example.org")
