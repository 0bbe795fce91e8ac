"""The console's pages as a person uses them in Chromium."""

from __future__ import annotations

import json
import os
import re
import subprocess

from tests.architecture.source import ROOT
from tests.shipped.browser import Browser

SCREENSHOTS = os.environ.get("RIVVEN_SCREENSHOTS")
HOSTILE = '"><img src=x onerror=window.hacked=1><script>window.hacked=1</script>'

_VERDICT_AND_CODES = ".verdict strong, .health .notice code"


class Console(Browser):
    url = user = ""

    def go(self, address):
        self.begin(address)
        self.settle()

    def begin(self, address):
        """Opens a page, and does not wait for it."""
        self.run(f"""document.querySelector("main")?.remove();
            history.pushState(null, "", {json.dumps(f"#/{address}")});
            dispatchEvent(new Event("hashchange"))""")

    def settle(self):
        self.until("!!document.querySelector('main') && !document.querySelector('.view[aria-busy]')")

    def health(self) -> tuple[str, list[str]]:
        """Waits for the checks. Returns the verdict, and the code of each finding that is shown."""
        verdict, *codes = self.until(f"""document.querySelector(".health:not([aria-busy])")
            && [...document.querySelectorAll({json.dumps(_VERDICT_AND_CODES)})].map((e) => e.textContent)""")
        assert verdict in ("Healthy", "Degraded"), self.text()
        return verdict, codes

    def run_all_checks(self):
        self.click("Run all checks")
        self.until("!document.querySelector('.heading button[aria-busy]')")
        self.sees("The costly checks last ran")

    def log_out(self):
        self.go("tokens")
        if "Log out" in self.text():
            self.click("Log out")
        self.sees("Log in")
        self.user = ""

    def log_in(self, account):
        if self.user != account.user:
            self.log_out()
            self.press(account.user, "Tab", account.password, "Enter")
            self.sees("Log out")
            self.user = account.user

    def submit(self, button, **values):
        """Fill in the open dialog, and wait until it is gone."""
        self.until("!!(window.asked = document.querySelector('dialog[open]'))")
        self.enter(**values)
        self.click(button)
        self.until("!asked.isConnected")

    def secret(self):
        self.sees("Copy it now")
        (secret,) = self.texts("dialog code")
        self.click("Done")
        return secret

    def token(self) -> dict[str, str]:
        """The values of a new or rotated token, by their titles."""
        self.sees("Copy it now")
        shown = dict(zip(self.texts("dialog strong"), self.texts("dialog code"), strict=True))
        self.click("Done")
        return shown

    def picture(self, name):
        assert f"(../console/{name}.png)" in (ROOT / "docs/operate/console.md").read_text()
        if SCREENSHOTS:
            self.run("document.getElementById('toasts').replaceChildren()")
            width, height = self.run("[innerWidth, innerHeight]")
            scheme = "dark" if self.run("matchMedia('(prefers-color-scheme: dark)').matches") else "light"
            self.screen(*((1366, 768) if width > 760 else (width, height)), scheme)
            small = subprocess.check_output(
                ["pngquant", "--nofs", "--speed=1", "64", "-"], input=self.screenshot()
            )
            (ROOT / SCREENSHOTS / f"{name}.png").write_bytes(small)
            self.screen(width, height, scheme)

    def raw_values(self):
        """What JavaScript writes for a value that a page has not formatted. A random id may hold "NaN"."""
        return re.findall(r"undefined|\[object|(?<![\w-])NaN|NaN(?![\w-])", self.text())

    def fits(self):
        """Whether nothing has to be scrolled sideways."""
        return self.run(
            "[...document.querySelectorAll('html, .table, dialog')]"
            ".every((e) => e.scrollWidth <= e.clientWidth)"
        )
