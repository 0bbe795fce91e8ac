"""How the console presents findings. `tests/health` proves that each code of the registry reaches it."""

import pytest

from tests.cli.in_process import QUICK_LOGINS
from tests.console.pages import Console
from tests.health import sample_checks
from tests.health.stage import registered_codes
from tests.shipped.broker import ShippedBroker
from tests.shipped.browser import CHROMIUM
from tests.shipped.tenants import make_tenant

pytestmark = [
    pytest.mark.slow,
    pytest.mark.interop,
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    broker = ShippedBroker(tmp_path_factory.mktemp("broker"), extra=QUICK_LOGINS).patch(sample_checks.PATCH)
    with broker.unharmed():
        yield broker


@pytest.fixture(scope="module")
def browser(broker, tmp_path_factory):
    with Console(tmp_path_factory.mktemp("chromium"), broker.pki.certificate) as browser:
        browser.open(f"{broker.admin_url()}/console")
        browser.sees("Log in")
        yield browser


@pytest.fixture
def console(browser, broker):
    browser.log_in(broker.admin)
    yield browser
    assert not browser.errors


@pytest.fixture
def switch_on(broker):
    """Makes a sample check find something until the test ends. Returns the file that counts its runs."""
    files = []

    def switch(name):
        files.append(broker.directory / name)
        files[-1].touch()
        return files[-1]

    yield switch
    for file in files:
        file.unlink(missing_ok=True)


def samples_in(console):
    """The verdict, and the codes of the sample checks. A single node has notes of its own."""
    verdict, codes = console.health()
    return verdict, [code for code in codes if code not in registered_codes()]


@pytest.mark.parametrize("page", ["overview", "brokers"])
def test_console_shows_a_note_quietly_as_text_with_its_code_and_remedy(console, switch_on, page):
    switch_on("marked_up")
    switch_on("for_admins")
    console.go(page)
    assert samples_in(console) == ("Healthy", ["FOR_ADMINS", "MARKED_UP"])
    [warning] = console.texts(".notice.warn")
    assert "FOR_ADMINS on node 1" in warning and "Next: remove the file" in warning
    [note] = [each for each in console.texts(".notice.quiet") if "MARKED_UP" in each]
    assert note.count(sample_checks.MARKUP) == 3 and not console.texts(".health img")


def test_console_keeps_what_a_costly_check_has_found_until_it_runs_again(console, switch_on):
    runs = switch_on("damaged")
    switch_on("for_admins")
    console.go("overview")
    assert samples_in(console) == ("Healthy", ["FOR_ADMINS"]) and not runs.read_text()
    console.run_all_checks()
    assert samples_in(console) == ("Degraded", ["FOR_ADMINS", "DAMAGED"])

    switch_on("marked_up")
    console.sees("MARKED_UP")  # The page has refreshed itself.
    assert samples_in(console) == ("Degraded", ["FOR_ADMINS", "MARKED_UP", "DAMAGED"])
    assert runs.read_text() == "ran\n"

    runs.unlink()
    console.run_all_checks()
    assert samples_in(console) == ("Healthy", ["FOR_ADMINS", "MARKED_UP"])


def test_console_lets_many_findings_of_one_code_hide_no_other(console, switch_on):
    switch_on("many")
    switch_on("marked_up")
    console.go("overview")
    assert samples_in(console) == ("Healthy", [*["MANY"] * 3, "MARKED_UP"]) and console.fits()
    console.click("Show 98 more")
    console.sees("50 more are not listed")


def test_console_shows_the_rest_of_a_page_and_no_verdict_while_the_checks_hang(console):
    console.call("Fetch.enable", patterns=[{"urlPattern": "*/v1/findings*"}])  # Chromium holds these back.
    try:
        console.begin("overview")
        console.sees("Checking…", "Nodes up 1 of 1", "Messages in", "All topics")
        console.begin("brokers")
        console.sees("Checking…", "Nodes up 1 of 1", "broker-data", "SASL_SSL")
        assert "Healthy" not in console.text()
    finally:
        console.call("Fetch.disable")
    assert samples_in(console) == ("Healthy", [])


def test_console_shows_a_tenant_only_its_own_findings(console, broker, switch_on):
    switch_on("own")
    switch_on("marked_up")
    console.log_in(make_tenant(broker, "acme").account())
    console.go("overview")
    assert samples_in(console) == ("Healthy", ["OWN"])
    console.sees("acme/prod: alter")
