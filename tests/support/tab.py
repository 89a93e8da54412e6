"""A browser tab without JavaScript, which only follows the links and submits the fields that a page has."""

from __future__ import annotations

import html
import re
from typing import Any


def _attribute(tag: str, name: str) -> str | None:
    match = re.search(rf'\s{name}="([^"]*)"', tag)
    return match and html.unescape(match[1])


def _text(markup: str) -> str:
    return " ".join(html.unescape(re.sub(r"<[^>]*>", " ", markup)).split())


class Tab:
    """Visits a dashboard that is mounted at `prefix`, through an HTTP client."""

    def __init__(self, client: Any, prefix: str = "") -> None:
        self._client, self._prefix, self._page = client, prefix, ""

    @property
    def text(self) -> str:
        """The visible text of the current page."""
        return _text(self._page)

    def visit(self, path: str) -> Tab:
        """Open a path of the dashboard."""
        return self._show(self._client.get(self._prefix + path))

    def click(self, label: str, step: str | None = None) -> Tab:
        """Follow the only link with this label, on the page or in one entry of its timeline."""
        markup = self._page
        if step is not None:
            (markup,) = [item for item in re.findall(r"(?s)<li\b.*?</li>", markup) if f"<strong>{step}<" in item]
        links = [link for link in re.findall(r"(?s)<a\b.*?</a>", markup) if _text(link) == label]
        assert len(links) == 1, f"{len(links)} links are called {label!r} in: {_text(markup)}"
        return self._show(self._client.get(_attribute(links[0], "href")))

    def submit(self, typed: dict[str, str] | None = None, *, tick: str | None = None) -> Tab:
        """Submit a confirmation page, after typing in some inputs and ticking a checkbox. Both go by their labels."""
        form = re.search(r'(?s)<form id="action".*?</form>', self._page)
        assert form, self.text
        assert "<button" in form[0], self.text
        unused = {**(typed or {}), **({tick: ""} if tick else {})}
        fields: dict[str, list[str]] = {}
        for element in re.findall(r"(?s)<label\b.*?</label>|<input\b[^>]*>", form[0]):
            (tag,) = re.findall(r"<input\b[^>]*>", element)
            label = _text(element.partition("<code")[0])  # The current value follows the label.
            if _attribute(tag, "type") != "checkbox":
                value = unused.pop(label, _attribute(tag, "value"))
            elif unused.pop(label, None) is not None or " checked" in tag:
                value = _attribute(tag, "value")
            else:
                continue
            fields.setdefault(_attribute(tag, "name"), []).append(value or "")
        assert not unused, f"no input is called {list(unused)} in: {self.text}"
        headers = {"Sec-Fetch-Site": "same-origin"}
        return self._show(self._client.post(_attribute(form[0], "action"), data=fields, headers=headers))

    def _show(self, response: Any) -> Tab:
        assert response.status_code < 500, response.text
        self._page = response.text.partition("</header>")[2]
        return self
