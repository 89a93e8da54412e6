"""The call sites, which are the same with Celery and with Rota."""

from django.db import transaction

from shop.models import Order
from shop.tasks import charge, count_paid, send_email

WEEK = 7 * 86400


@transaction.atomic
def place_order(address, total, day):
    order = Order.objects.create(address=address)
    order.payment_job = charge.delay(order.id, {"total": total, "day": day}).id
    order.save(update_fields=["payment_job"])
    send_email.apply_async((order.id,), {"subject": "How was it?"}, countdown=WEEK, queue="marketing")
    return order


def cancel_order(order):
    transaction.on_commit(lambda: send_email.delay(order.id, "Cancelled"))


def paid_orders():
    return count_paid.delay().get(timeout=30)
