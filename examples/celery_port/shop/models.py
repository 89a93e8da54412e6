"""The shop's orders."""

import uuid

from django.db import models


class Order(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    address = models.EmailField()
    is_paid = models.BooleanField(default=False)
    payment_job = models.CharField(max_length=36, blank=True)
