"""Regenerate the dashboard screenshots in the docs from `rota demo --web`.

Run `python tools/screenshots.py`. It needs Playwright, and the Debian packages `chromium` and `fonts-inter`.
"""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

from playwright.sync_api import Page, sync_playwright

IMAGES = Path(__file__).parent.parent / "docs" / "images"
WARM_UP_SECONDS = 25  # Long enough for the workers to report twice.


def capture(page: Page, name: str, width: int = 1280, height: int = 800) -> None:
    """Save the current page in both colour schemes."""
    page.set_viewport_size({"width": width, "height": height})
    page.mouse.move(0, 0)
    for scheme in ("light", "dark"):
        page.emulate_media(color_scheme=scheme)
        page.screenshot(path=IMAGES / f"{name}-{scheme}.png")


def capture_all(page: Page) -> None:
    """Walk through the dashboard, starting on the overview."""
    capture(page, "overview", height=915)
    capture(page, "phone", width=390, height=844)

    page.goto("/tasks")
    capture(page, "tasks", height=540)

    page.goto("/jobs?queue=mail&state=dead")
    page.locator("tbody input").nth(1).check()
    capture(page, "jobs")

    page.goto("/jobs?queue=webhooks&state=retrying")
    page.locator("tbody a").first.click()
    page.wait_for_url("**/jobs/*")
    capture(page, "job", height=660)

    page.goto("/failures")
    page.get_by_role("link", name="Retry", exact=True).first.click()
    page.get_by_role("button", name="Retry 10 jobs").click()
    page.get_by_text("10 done").wait_for()
    page.reload()  # Dismiss the flash message.
    # The demo's store is in a temporary directory, whose path would only distract.
    command = page.get_by_text("rota redrive mail")
    command.evaluate("node => node.textContent = node.textContent.replace(/'?sqlite:\\S+/, 'sqlite:///shop.db')")
    capture(page, "redrive", height=900)


def main() -> None:
    """Start the demo and take the screenshots."""
    with subprocess.Popen([sys.executable, "-m", "rota", "demo", "--web"], stdout=subprocess.PIPE, text=True) as demo:
        try:
            url = next(word for line in demo.stdout or () for word in line.split() if word.startswith("http"))
            time.sleep(WARM_UP_SECONDS)
            with sync_playwright() as playwright:
                browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
                page = browser.new_page(base_url=url.partition("?")[0])
                page.goto(url)
                capture_all(page)
        finally:
            demo.send_signal(signal.SIGINT)


if __name__ == "__main__":
    main()
