"""What a confirmation page has shown, so that submitting it agrees to that and no more.

The page carries this in one field, because any server process may get the form. It needs no signature: any user with
permission for an action can also post it without a page, as a script does.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from rota.admin.plans import Plan
from rota.admin.selection import Scope
from rota.web.actions.base import INPUT_LABELS
from rota.web.forms import PLAN_FIELD, Form


class Confirmation(NamedTuple):
    """The jobs that a page has covered, and digests of its plan, its doubts and the values that they were for."""

    scope: Scope
    digests: Sequence[str]

    @classmethod
    def of(cls, form: Form, plan: Plan, widest: Plan) -> Confirmation:
        """Describe a page. `widest` is the plan that applies if the user accepts the doubts."""
        return cls(widest.scope, [_of_values(form), _of_plan(plan), *map(_digest, widest.doubts)])

    @classmethod
    def read(cls, form: Form) -> Confirmation | None:
        """Undo `encode`, or return `None` for a form that has not come from a page."""
        if (text := form.get(PLAN_FIELD)) is None:
            return None
        scope, *digests = text.split(".")
        return cls(Scope.decode(scope), digests)

    def encode(self) -> str:
        """Return the value of the form's field."""
        return ".".join([self.scope.encode(), *self.digests])

    def has_doubts(self, doubts: Iterable[str]) -> bool:
        """Return whether the page has shown all of these doubts."""
        return all(_digest(doubt) in self.digests for doubt in doubts)

    def has_plan(self, form: Form, plan: Plan) -> bool:
        """Return whether the page was made for these values, or they change nothing about what it said.

        The first case matters on a busy queue, where no two plans are quite the same.
        """
        return _of_values(form) in self.digests or _of_plan(plan) in self.digests


def _of_values(form: Form) -> str:
    return _digest(sorted(set(form.fields).difference(form.without(*INPUT_LABELS).fields)))


def _of_plan(plan: Plan) -> str:
    return _digest((plan.summary, plan.notes))


def _digest(value: object) -> str:
    return hashlib.sha256(ascii(value).encode()).hexdigest()[:16]
