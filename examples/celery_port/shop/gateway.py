"""The payment provider's client."""

import json
from urllib.request import urlopen


def charge(reference, amount):
    body = json.dumps({"reference": str(reference), "amount": str(amount)}).encode()
    urlopen("http://localhost:8000/payments", body, timeout=10).close()
