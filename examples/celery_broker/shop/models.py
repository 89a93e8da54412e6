from django.db import models


class Event(models.Model):
    """Something that happened to an order."""

    order = models.CharField(max_length=64)
    text = models.CharField(max_length=200)

    @classmethod
    def history(cls, order):
        return list(cls.objects.filter(order=order).order_by("id").values_list("text", flat=True))
