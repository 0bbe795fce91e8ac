"""A headless Chromium with one tab, driven over the pipe of its DevTools protocol.

It can resolve no name but localhost, and it trusts only the certificate that it is given. Without one it
accepts any, for a test that visits many brokers.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import shutil
import signal
import subprocess
import time
from contextlib import suppress
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser")
WAIT_SECONDS_MAX = 40

_FLAGS = (
    "--headless",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--disable-lcd-text",
    "--font-render-hinting=none",
    "--hide-scrollbars",
    "--no-first-run",
    "--no-proxy-server",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-extensions",
    "--disable-sync",
    # The window's own pages would take more than half of the time of a start.
    "--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup,WebUIOmniboxFullPopup,InitialWebUI,"
    "WebUIReloadButton,PreloadTopChromeWebUI,SpareRendererForSitePerProcess,"
    "Translate,OptimizationHints,MediaRouter",
    "--host-resolver-rules=MAP localhost 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
)
_KEY_CODES = {"Enter": 13, "Tab": 9, "Escape": 27, "Home": 36, "ArrowLeft": 37, "/": 191}
_TOP = "([...document.querySelectorAll('dialog[open]')].at(-1) ?? document)"
# What Chromium answers to a script whose page is replaced before the result is sent.
_NAVIGATED = (
    "Inspected target navigated or closed",
    "Execution context was destroyed.",
    "Cannot find default execution context",
)


class Navigated(AssertionError):
    """Another page has replaced the page of a script, which may or may not have run."""


def _trust_flag(certificate: Path | None) -> str:
    if certificate is None:
        return "--ignore-certificate-errors"
    key = x509.load_pem_x509_certificate(certificate.read_bytes()).public_key()
    pin = hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).digest()
    return f"--ignore-certificate-errors-spki-list={base64.b64encode(pin).decode()}"


class Browser:
    def __init__(self, directory: Path, certificate: Path | None) -> None:
        flags = [*_FLAGS, f"--user-data-dir={directory}", _trust_flag(certificate)]
        if os.geteuid() == 0:
            flags.append("--no-sandbox")
        # Chromium expects the pipe on the descriptors 3 and 4.
        self._process = subprocess.Popen(
            [
                "sh",
                "-c",
                'exec "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1',
                "sh",
                CHROMIUM,
                *flags,
                "about:blank",
            ],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )
        self._received, self._number, self._tab = b"", 0, {}
        self.errors: list[object] = []
        """Uncaught exceptions, and what the content security policy has refused."""
        self.requests: list[str] = []

    def __enter__(self) -> Browser:
        target = self.call("Target.createTarget", url="about:blank")
        self._tab = self.call("Target.attachToTarget", **target, flatten=True)
        for domain in ("Runtime", "Log", "Network"):
            self.call(f"{domain}.enable")
        self.call("Emulation.setFocusEmulationEnabled", enabled=True)
        self.call("Emulation.setTimezoneOverride", timezoneId="UTC")
        self.screen()
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(subprocess.TimeoutExpired):
            self._process.communicate(timeout=WAIT_SECONDS_MAX)  # It ends when its pipe is closed.
            return
        os.killpg(self._process.pid, signal.SIGKILL)
        self._process.communicate()

    def call(self, method: str, **params: object):
        self._number += 1
        command = {"id": self._number, "method": method, "params": params, **self._tab}
        self._process.stdin.write(json.dumps(command).encode() + b"\0")
        self._process.stdin.flush()
        while (message := self._next()).get("id") != self._number:
            event, facts = message.get("method"), message.get("params")
            if event == "Network.requestWillBeSent":
                self.requests.append(facts["request"]["url"])
            elif event == "Runtime.exceptionThrown" or (
                event == "Log.entryAdded" and facts["entry"]["source"] == "security"
            ):
                self.errors.append(facts)
        if message.get("error", {}).get("message") in _NAVIGATED:
            raise Navigated(message)
        assert "error" not in message, message
        return message["result"]

    def _next(self):
        while b"\0" not in self._received:
            more = self._process.stdout.read1(1 << 20)
            assert more, "Chromium has ended"
            self._received += more
        message, _, self._received = self._received.partition(b"\0")
        return json.loads(message)

    def run(self, script: str):
        result = self.call("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in result, result
        return result["result"].get("value")

    def until(self, script: str):
        """Wait for a true result, on this page or on a later one. The script must be safe to repeat."""
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while True:
            with suppress(Navigated):
                if value := self.run(script):
                    return value
            assert not self.errors, self.errors
            assert time.monotonic() < deadline, f"never true: {script}\n{self.text()}"
            time.sleep(0.03)

    def open(self, url: str) -> None:
        self.call("Page.navigate", url=url)

    def screen(self, width: int = 1200, height: int = 720, scheme: str = "light") -> None:
        self.call(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=1,
            mobile=False,
        )
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def text(self) -> str:
        return self.run("document.body.innerText")

    def texts(self, selector: str) -> list[str]:
        return self.run(f"[...document.querySelectorAll({json.dumps(selector)})].map((e) => e.textContent)")

    def sees(self, *texts: str) -> None:
        """Wait for these texts. A space stands for any white space, such as that between cells."""
        page = r"document.body?.innerText.replace(/\s+/g, ' ')"
        self.until(f"{json.dumps(texts)}.every((text) => {page}.includes(text))")

    def loses(self, text: str) -> None:
        self.until(f"document.body?.innerText.includes({json.dumps(text)}) === false")

    def click(self, text: str, row: str = "") -> None:
        """Click the visible button, link or checkbox with this text, in the table row that contains `row`."""
        found = f"""[...{_TOP}.querySelectorAll("a, button, label.check")].filter((e) =>
            e.textContent === {json.dumps(text)} && e.checkVisibility() && !e.ariaBusy
            && (e.closest("tr")?.textContent ?? "").includes({json.dumps(row)}))"""
        # The click is apart from the wait, because a click whose answer is lost must not be repeated.
        while self.until(f"{found}.length"):
            try:
                if self.run(f"{found}.some((e) => (e.focus(), e.click(), true))"):
                    return
            except Navigated:
                return

    def enter(self, **values: object) -> None:
        """Fill in the fields with these names."""
        for name, value in values.items():
            self.until(f"""[...{_TOP}.querySelectorAll("[name='{name}']")].some((e) => {{
                e.value = {json.dumps(value)};
                return ["input", "change"].map((kind) => e.dispatchEvent(new Event(kind, {{bubbles: true}})));
            }})""")

    def press(self, *keys: str) -> None:
        """Press the named keys, and type any other text."""
        for key in keys:
            if key not in _KEY_CODES:
                self.call("Input.insertText", text=key)
                continue
            event = {"key": key, "windowsVirtualKeyCode": _KEY_CODES[key]}
            self.call("Input.dispatchKeyEvent", type="keyDown", text="\r" if key == "Enter" else "", **event)
            self.call("Input.dispatchKeyEvent", type="keyUp", **event)

    def screenshot(self) -> bytes:
        return base64.b64decode(self.call("Page.captureScreenshot")["data"])
