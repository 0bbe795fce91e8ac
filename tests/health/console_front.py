"""The console's overview in Chromium. One browser visits the nodes of all cases."""

from contextlib import ExitStack
from functools import cached_property

from tests.console.pages import Console
from tests.health.stage import Front, registered_codes
from tests.shipped.browser import CHROMIUM


class ConsoleFront(Front):
    missing_tool = None if CHROMIUM else "chromium"

    def __init__(self, request):
        super().__init__(request)
        self._stack = ExitStack()

    @cached_property
    def _console(self) -> Console:
        directory = self.request.getfixturevalue("tmp_path_factory").mktemp("chromium")
        return self._stack.enter_context(Console(directory, certificate=None))

    def codes(self, site):
        console = self._console
        self._open_overview(site.asked)
        verdict, names = console.health()
        if site.thorough:
            console.run_all_checks()
            verdict, names = console.health()
        if any(registered_codes()[name].makes_unhealthy for name in names if name in registered_codes()):
            assert verdict != "Healthy", names
        assert not console.errors and not console.raw_values(), console.text()
        console.begin("nowhere")  # The overview would go on asking, while the case changes the node.
        return set(names)

    def _open_overview(self, node):
        console, url = self._console, f"{node.admin_url()}/console/"
        if console.url == url:
            console.begin("overview")
        else:
            console.url = url
            console.open(url)
        console.until(f"location.href.startsWith({url!r}) && !!document.querySelector('.health, .login')")
        if console.texts(".login"):  # A restart of the node ends its sessions.
            console.press(node.admin.user, "Tab", node.admin.password, "Enter")

    def close(self):
        self._stack.close()
