"""Which renewed chains a reload takes. A real handshake and `verify-config` must agree with it."""

import re
import ssl
from datetime import UTC, datetime, timedelta
from itertools import product

import pytest

from rivven.config.models import Config
from rivven.core.start_failures import failures_of
from rivven.tls.config_verification import PROBLEM, WARNING, verify_config
from rivven.tls.contexts import context_of
from rivven.tls.files import read_files
from rivven.tls.in_memory_handshake import finishes_handshake
from rivven.tls.material import REREAD_S, TRY_AGAIN_S
from tests.shipped.authority import Authority, Issued
from tests.unit.tls.material import World

ROOT, NEW_ROOT = Authority("root"), Authority("new root")
UPPER, NEW_UPPER = Authority("upper", ROOT), Authority("new upper", ROOT)
LOWER, NEW_LOWER = Authority("lower", UPPER), Authority("new lower", NEW_UPPER)
CAS = {
    "root": ROOT,
    "upper": UPPER,
    "lower": LOWER,
    "lowest": Authority("lowest", LOWER),
    "new_root": NEW_ROOT,
    "new_upper": NEW_UPPER,
    "new_lower": NEW_LOWER,
    "new_lowest": Authority("new lowest", NEW_LOWER),
    "below_new_root": Authority("below", NEW_ROOT),
    "crossed_new_root": Authority("new root", ROOT, key=NEW_ROOT.key),
    "expired_crossed_new_root": Authority("new root", ROOT, key=NEW_ROOT.key, seconds=-60.0),
    "namesake_of_upper": Authority("upper", ROOT),
    "namesake_of_root": Authority("root"),
    "expired_upper": Authority("upper", ROOT, key=UPPER.key, seconds=-60.0),
    "expired_lower": Authority("lower", UPPER, key=LOWER.key, seconds=-60.0),
    "future_upper": Authority("upper", ROOT, key=UPPER.key, begin=3600.0),
    "expired_stranger": Authority("stranger", seconds=-60.0),
}

# A chain is the CA that issues the server's certificate, and after the colon the CAs in the file.
REFUSED = [
    ("lower: lower upper", "new_lower: new_lower upper"),
    ("lower: lower upper", "new_lower: lower new_upper"),
    ("lower: lower upper", "lower: lower namesake_of_upper"),
    ("lower: lower upper", "lower: lower expired_upper"),
    ("lower: lower upper", "lower: lower future_upper"),
    ("lower: lower upper root", "new_lower: new_lower upper root"),
    ("lower: upper lower", "new_lower: root new_lower"),
    ("lowest: lowest lower upper", "new_lowest: new_lowest new_lower upper"),
    ("upper: upper", "upper:"),
    ("upper: upper", "upper: expired_upper"),
    ("root:", "upper: expired_upper"),
    ("root: root", "upper: new_upper"),
    ("root: root", "namesake_of_root: root"),
]
TAKEN = [
    ("lower: lower upper", "new_lower: new_upper new_lower"),
    ("lower: lower upper", "new_lower: new_lower new_upper upper"),
    ("lower: lower upper", "lower: expired_upper lower upper expired_stranger"),
    ("lower: lower upper root", "lower: lower upper new_upper"),
    ("lower: lower upper", "new_upper: new_upper upper"),
    ("lower: lower upper", "below_new_root: below_new_root new_root upper"),
    ("upper: upper root", "below_new_root: below_new_root upper"),
    ("upper: upper", "root: upper"),
    ("root: root", "root:"),
    ("new_root:", "new_root: expired_crossed_new_root"),
    ("new_root: new_root", "new_root: expired_crossed_new_root"),
]
TAKEN_WITH_A_WARNING = [
    ("lower: lower upper", "below_new_root: below_new_root"),
    ("lower: lower upper", "below_new_root: below_new_root below_new_root"),
    ("upper: upper", "new_root:"),
    ("below_new_root: below_new_root crossed_new_root", "below_new_root: below_new_root"),
]


def issue(chain, **terms):
    issuer, _, others = chain.partition(":")
    leaf = CAS[issuer].issue(**terms)
    return Issued(leaf.certificate, leaf.key, tuple(CAS[name].certificate for name in others.split()))


class Site(World):
    def __init__(self, directory, first):
        self.first = first
        super().__init__(directory)
        self.served = self.section("one")

    def write(self, leaf):
        super().write(self.__dict__.pop("first", leaf))

    async def renew(self, leaf):
        """Returns whether the new chain is served, and what verify-config has said before the reload."""
        await self.tls._store_and_report(self.served, ())
        self.write(leaf)
        findings = verify_config(self.config, datetime.now(UTC), timedelta(0), None)
        await self.tls.poll_once()
        verdicts = {each.verdict for each in findings if each.key == "server.tls.cert_path"}
        return self.served.in_force.files.pairs[0].chain == leaf.ders, verdicts

    def restart_problems(self, config=None):
        return [each.reason for each in failures_of(self.tls.replacement_checks(config or self.config))]

    async def retry_after(self, seconds):
        """Returns the chain that is served once the refused files have been tried again."""
        self.clock.ahead_s += seconds
        await self.tls._watched["server.tls"].reload()
        return self.served.in_force.files.pairs[0].chain

    def clients_accept_the_file(self):
        trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        trusting.load_verify_locations(cadata=ROOT.der + NEW_ROOT.der)
        settings = self.served.settings
        try:
            return finishes_handshake(context_of(settings, read_files(settings, "")), trusting, "localhost")
        except ssl.SSLCertVerificationError:
            return False


@pytest.fixture(autouse=True)
def _no_pause(monkeypatch):
    monkeypatch.setattr("rivven.tls.material.ATTEMPTS", 1)


@pytest.mark.parametrize(("old", "new"), REFUSED)
async def test_reload_keeps_the_working_chain_if_clients_refuse_the_new_one(tmp_path, old, new):
    site = Site(tmp_path, issue(old))
    assert site.clients_accept_the_file()
    is_served, verdicts = await site.renew(issue(new))
    assert not site.clients_accept_the_file()
    assert not is_served and PROBLEM in verdicts
    [problem] = site.restart_problems()
    assert "server.tls.cert_path" in problem and "append" in problem


@pytest.mark.parametrize(("old", "new"), TAKEN + TAKEN_WITH_A_WARNING)
async def test_reload_takes_a_surplus_certificate_and_a_shorter_chain(tmp_path, caplog, old, new):
    site = Site(tmp_path, issue(old))
    is_served, verdicts = await site.renew(issue(new))
    assert site.clients_accept_the_file()
    assert is_served and PROBLEM not in verdicts
    assert not site.restart_problems()
    is_doubted = (old, new) in TAKEN_WITH_A_WARNING
    assert ("must trust CN=new root" in caplog.text) == is_doubted
    assert WARNING in verdicts or not is_doubted


async def test_expired_certificate_is_replaced_by_any_chain(tmp_path):
    site = Site(tmp_path, issue("lower: lower upper", seconds=-60.0))
    is_served, verdicts = await site.renew(issue("below_new_root: below_new_root upper"))
    assert is_served and PROBLEM not in verdicts


@pytest.mark.parametrize(
    ("old", "new", "missing"),
    [
        ("upper: upper", "upper:", "CN=upper"),
        ("upper: upper", "upper: expired_upper", "CN=upper"),
        ("lower: lower upper", "new_lower: new_lower upper", "CN=new upper"),
    ],
)
async def test_refusal_of_a_chain_names_the_ca_to_append(tmp_path, caplog, old, new, missing):
    await Site(tmp_path, issue(old)).renew(issue(new))
    assert re.search(rf"append .*{missing};", caplog.text)


@pytest.mark.parametrize(
    ("ending", "flaw"),
    [
        *product(["certificate", "issuing CA"], ["missing CA", "expired CA", "lost name"]),
        *product(["upper CA"], ["missing CA", "lost name"]),
    ],
)
async def test_refused_renewal_is_taken_before_the_chain_in_use_expires(tmp_path, ending, flaw):
    def terms(part):
        return {"seconds": 3600.0} if part == ending else {}

    lower = Authority("lower", Authority("upper", ROOT, **terms("upper CA")), **terms("issuing CA"))
    first = lower.issue(**terms("certificate"))
    site = Site(tmp_path, first)
    renewed = {
        "missing CA": issue("new_lower: new_lower upper"),
        "expired CA": issue("lower: expired_lower"),
        "lost name": issue("upper: upper", dns=["other.test"], addresses=[]),
    }[flaw]
    await site.renew(renewed)
    assert await site.retry_after(3600 - 600) == first.ders
    # The next attempt would come too late.
    assert await site.retry_after(600 - TRY_AGAIN_S - REREAD_S) == renewed.ders


async def test_certificate_that_is_about_to_expire_is_not_replaced_by_an_expired_one(tmp_path):
    site = Site(tmp_path, issue("upper: upper", seconds=100.0))
    is_served, _ = await site.renew(issue("upper: upper", seconds=-60.0))
    assert not is_served
    [problem] = site.restart_problems()
    assert "expired" in problem

    site.clock.ahead_s = 200
    assert not site.restart_problems(), "a restart loses nothing"


@pytest.mark.parametrize("chain", ["upper:", "upper: expired_upper", "upper: new_upper"])
async def test_start_refuses_no_chain_and_the_restart_check_passes_its_renewal(tmp_path, chain):
    first = issue(chain)
    site = Site(tmp_path, first)
    assert site.served.in_force.files.pairs[0].chain == first.ders
    assert not site.restart_problems()
    site.write(issue(chain))
    assert not site.restart_problems()


async def test_restart_check_reports_a_refused_chain_as_long_as_the_configuration_names_its_file(tmp_path):
    site = Site(tmp_path, issue("upper: upper"))
    await site.renew(issue("upper:"))
    settings = site.settings()
    settings["server"]["tls"]["min_version"] = "1.3"
    assert site.restart_problems(Config.model_validate(settings))
    settings["server"]["tls"]["cert_path"] = str(tmp_path / "other.crt")
    assert not site.restart_problems(Config.model_validate(settings))


async def test_verify_config_fails_for_an_expired_issuer_without_a_broker(tmp_path):
    site = Site(tmp_path, issue("upper: expired_upper"))
    findings = verify_config(site.config, datetime.now(UTC), timedelta(0), None)
    assert ("server.tls.cert_path", PROBLEM) in {(each.key, each.verdict) for each in findings}


async def test_note_of_served_chains_that_cannot_be_used_stops_no_renewal(tmp_path):
    site = Site(tmp_path, issue("upper: upper"))
    (tmp_path / "served-chains.json").mkdir()
    is_served, verdicts = await site.renew(issue("upper: upper"))
    assert is_served and WARNING in verdicts and PROBLEM not in verdicts


@pytest.mark.parametrize(
    ("chain", "why"),
    [
        ("upper: upper expired_stranger", None),
        ("lower: lower expired_upper future_upper upper", None),
        ("lower: lower expired_upper", "expired"),
    ],
)
async def test_only_certificates_that_clients_need_make_a_chain_unusable(tmp_path, chain, why):
    site = Site(tmp_path, issue(chain))
    first = next(each for each in site.expiries.all().entries if each.name == "server.tls.cert_path")
    assert first.why_unusable(site.clock.now_ms()) == why


async def test_expired_surplus_certificate_does_not_let_a_renewal_lose_the_advertised_name(tmp_path):
    site = Site(tmp_path, issue("upper: upper expired_stranger"))
    is_served, _ = await site.renew(issue("upper: upper", dns=["other.test"], addresses=[]))
    assert not is_served
