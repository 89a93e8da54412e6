"""Crafted links to a mounted dashboard, and where a browser would go from the resulting page."""

from __future__ import annotations

import html
import re
from itertools import product
from urllib.parse import quote, unquote, urljoin, urlsplit

# What a browser or a server gives a meaning to, as it arrives after the server's one round of decoding.
_SPECIAL = ("\n", "\t", "\\", "\\..\\", "?", "#", "%2F", "%2f", "%2E%2E", "%2e")

CRAFTED_SEGMENTS = [quote("".join(parts), safe="") for parts in product(("", "acme", *_SPECIAL), _SPECIAL)]
"""Path segments for a link, such as `acme%252F`."""


def targets(page: str) -> list[str]:
    """Return the path that the server would see for each form, script and link of a page."""
    urls = re.findall(r'\b(?:action|href|src|hx-get)="([^"#][^"]*)"', page)
    return [_resolve(html.unescape(url)) for url in urls]


def _resolve(url: str) -> str:
    """Follow https://url.spec.whatwg.org/#url-parsing, which is more lenient than `urljoin`."""
    url = re.sub(r"[\t\n\r]", "", url).replace("\\", "/")
    resolved = urlsplit(urljoin("http://site/", re.sub("%2[Ee]", ".", url)))
    assert resolved.netloc == "site", f"{url} leads to another site"
    return unquote(resolved.path)
