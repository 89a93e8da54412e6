from django.db import models


class Signup(models.Model):
    address = models.EmailField(unique=True)
    task = models.CharField(max_length=64)
    company = models.CharField(max_length=255, blank=True)
    needs_review = models.BooleanField(default=False)
