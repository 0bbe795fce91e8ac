"""What clients would refuse of a server's chain is seen before it is put in force."""

from __future__ import annotations

import time

from rivven.tls.chains import chain_problem
from rivven.tls.expiry_entries import certificate_expiries
from tests.shipped.authority import DAY_S, Authority


def now_ms(ahead_s: float = 0) -> int:
    return int((time.time() + ahead_s) * 1000)


def test_certificate_chain_expires_with_its_earliest_certificate() -> None:
    root = Authority()
    middle = Authority("middle", root, seconds=2 * DAY_S)
    chain = middle.issue(seconds=9 * DAY_S).ders
    (entry,) = certificate_expiries("certificate", "a.cert_path", chain, "")
    assert entry.subject == "CN=middle" and abs(entry.ends_at_ms - now_ms(2 * DAY_S)) < 10_000
    assert chain_problem(chain, now_ms()) is None
    assert "certificate 2 expired at" in (chain_problem(chain, now_ms(3 * DAY_S)) or "")
    assert certificate_expiries("certificate", "a.cert_path", [b"no certificate"], "") == []
    assert chain_problem([b"no certificate"], 0) is not None


def test_chain_check_reports_certificates_that_are_expired_or_not_yet_valid() -> None:
    leaf = Authority().issue(begin=DAY_S)
    assert "certificate 1 is not valid before" in (chain_problem(leaf.ders, now_ms()) or "")
    assert chain_problem(leaf.ders, now_ms(2 * DAY_S)) is None
    assert "certificate 1 expired at" in (chain_problem(leaf.ders, now_ms(6 * DAY_S)) or "")


def test_certificate_chain_check_reports_a_certificate_that_is_not_part_of_the_chain() -> None:
    root = Authority()
    middle = Authority("middle", root)
    lower = Authority("lower", middle)
    leaf, *above = lower.issue().ders
    assert chain_problem([leaf, *above, root.der], now_ms()) is None
    assert chain_problem([leaf, *reversed(above)], now_ms()) is None, "any order (RFC 8446 4.4.2)"
    stranger = Authority("stranger").der
    assert chain_problem([leaf, stranger, *above], now_ms()) == "certificate 2 issued none of the others"
    twin = Authority("lower", middle).der
    assert chain_problem([leaf, twin], now_ms()) == "certificate 2 issued none of the others"
