from datetime import timedelta

from django.core import mail
from django.test import TestCase, TransactionTestCase

from rota.contrib.django import app
from signups.models import Signup


class SignupTests(TransactionTestCase):
    def test_a_signup_runs_both_tasks(self) -> None:
        self.client.post("/signups", {"address": "ada@example.org"})

        assert app.drain() == 2
        assert mail.outbox[0].to == ["ada@example.org"]
        assert Signup.objects.get().company == "Example Ltd"

    def test_a_rollback_leaves_no_job(self) -> None:
        response = self.client.post("/signups", {"address": "nonsense"})

        assert response.status_code == 400
        assert app.store.queue("default").jobs() == app.store.queue("mail").jobs() == []

    def test_a_repeated_address_is_refused(self) -> None:
        responses = [self.client.post("/signups", {"address": "ada@example.org"}) for _ in range(2)]

        assert [response.status_code for response in responses] == [201, 400]
        assert app.drain() == 2

    def test_a_signup_outlives_its_tasks_result(self) -> None:
        with app.testing() as jobs:
            pk = self.client.post("/signups", {"address": "ada@example.org"}).json()["id"]
            app.drain()
            jobs.clock.advance(timedelta(days=2))
            app.drain()
            signup = self.client.get(f"/signups/{pk}").json()

        assert signup == {"welcome": None, "company": "Example Ltd", "needs_review": False}


class DigestTests(TestCase):
    def test_the_digest_is_sent_daily(self) -> None:
        with app.testing() as jobs:
            app.drain()
            jobs.clock.advance(timedelta(days=1))
            app.drain()

        assert [message.subject for message in mail.outbox] == ["Signups"]
