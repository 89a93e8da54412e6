"""The shop's tasks."""

from celery import Celery, shared_task
from django.core.mail import send_mail
from shop import gateway
from shop.models import Order

app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")


@shared_task(bind=True, max_retries=2)
def charge(self, order_id, details):
    try:
        gateway.charge(order_id, details["total"])
    except ConnectionError as error:
        raise self.retry(countdown=20, exc=error) from error
    Order.objects.filter(id=order_id).update(is_paid=True)
    send_email.delay(order_id, subject=f"Paid {details['total']:.2f} on {details['day']:%d %B}")


@shared_task
def send_email(order_id, subject):
    send_mail(subject, "", None, [Order.objects.get(id=order_id).address])


@shared_task
def count_paid():
    return Order.objects.filter(is_paid=True).count()
