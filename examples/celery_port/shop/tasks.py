"""The shop's tasks."""

from django.core.mail import send_mail

import rota
from rota.contrib.django import app
from shop import gateway
from shop.models import Order


@app.task(max_attempts=3)
def charge(order_id, details):
    try:
        gateway.charge(order_id, details["total"])
    except ConnectionError as error:
        raise rota.Retry(delay=20) from error
    Order.objects.filter(id=order_id).update(is_paid=True)
    send_email.delay(order_id, subject=f"Paid {details['total']:.2f} on {details['day']:%d %B}")


@app.task
def send_email(order_id, subject):
    send_mail(subject, "", None, [Order.objects.get(id=order_id).address])


@app.task
def count_paid():
    return Order.objects.filter(is_paid=True).count()
