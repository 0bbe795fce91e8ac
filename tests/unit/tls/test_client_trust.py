"""Chains are judged by what is in force now: authorities, dates, lists; and judged anew when that changes."""

from __future__ import annotations

import time

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from rivven.tls import client_trust as tls_trust
from rivven.tls.client_trust import ClientTrust, Distrusted, PeerChain, Trusted
from rivven.tls.crls import parse_crls
from tests.shipped.authority import DAY_S, Authority, Extension, Issued, point, rsa_key
from tests.shipped.pki import key_usage


class Clock:
    def __init__(self) -> None:
        self.ahead_s = 0.0

    def now_ms(self) -> int:
        return int((time.time() + self.ahead_s) * 1000)

    def monotonic(self) -> float:
        return time.monotonic() + self.ahead_s


def trust(*anchors: Authority | Issued, crl: bytes = b"", reject_expired: bool = True) -> ClientTrust:
    lists = parse_crls(crl, Clock().now_ms())
    return ClientTrust([anchor.der for anchor in anchors], lists, reject_expired=reject_expired)


def reason(by: ClientTrust, shown: Issued, ahead_s: float = 0, before: tuple[bytes, ...] = ()) -> str | None:
    clock = Clock()
    clock.ahead_s = ahead_s
    found = by.verify(shown.ders, clock.now_ms(), before)
    return found.reason if isinstance(found, Distrusted) else None


def usage(**allowed: bool) -> Extension:
    return key_usage(**allowed), True


class TestPaths:
    def test_root_intermediate_and_pinned_certificates_can_be_trust_anchors(self) -> None:
        root = Authority()
        middle = Authority("middle", root)
        leaf = middle.issue("alice")
        assert reason(trust(root), leaf) is None
        assert reason(trust(middle), leaf) is None
        assert reason(trust(leaf), leaf) is None
        assert reason(trust(root), Authority(key=rsa_key()).issue()) is not None

    def test_client_of_another_ca_with_the_same_name_is_not_trusted(self) -> None:
        assert reason(trust(Authority()), Authority().issue()) == "no authority of ca_path issued it"

    def test_client_must_present_its_intermediate_certificates(self) -> None:
        root = Authority()
        leaf = Authority("middle", root).issue()
        assert reason(trust(root), Issued(leaf.certificate, leaf.key)) == "no authority of ca_path issued it"

    def test_client_is_trusted_through_a_renewed_ca_after_the_old_one_expired(self) -> None:
        """An authority renewed with its old key."""
        old = Authority(seconds=DAY_S)
        new = Authority(key=old.key)
        leaf = old.issue()
        assert reason(trust(old), leaf, 2 * DAY_S) == "CN=root has expired"
        assert reason(trust(old, new), leaf, 2 * DAY_S) is None
        assert reason(trust(old), leaf, -2 * DAY_S) is not None

    def test_path_search_terminates_with_cross_signed_cas(self) -> None:
        one, two = Authority("one"), Authority("two")
        one_by_two = Authority("one", two, key=one.key)
        two_by_one = Authority("two", one, key=two.key)
        leaf = one.issue()
        shown = Issued(leaf.certificate, leaf.key, (one_by_two.certificate, two_by_one.certificate))
        assert reason(trust(Authority("three")), shown) == "no authority of ca_path issued it"
        assert reason(trust(two), shown) is None

    def test_client_certificate_is_distrusted_if_finding_its_ca_takes_too_many_signature_checks(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        root = Authority()
        leaf = root.issue()
        monkeypatch.setattr(tls_trust, "SIGNATURES_MAX", 3)
        decoys = [Authority() for _ in range(3)]
        assert reason(trust(*decoys, root), leaf) == "no authority of ca_path issued it"
        assert reason(trust(*decoys[:2], root), leaf) is None

    def test_unreadable_client_certificate_is_distrusted(self) -> None:
        found = trust(Authority()).verify([b"nonsense"], 0)
        assert isinstance(found, Distrusted)
        assert "unreadable" in found.reason
        with pytest.raises(ValueError, match="parsing"):
            ClientTrust([b"nonsense"])


class TestAuthorities:
    def test_certificate_issued_by_a_leaf_certificate_is_not_trusted(self) -> None:
        root = Authority()
        leaf = Authority("leaf", root, ca=False)
        assert reason(trust(root), leaf.issue("evil")) == "CN=leaf is no authority"

    def test_path_length_constraint_of_a_ca_is_enforced(self) -> None:
        root = Authority(path_length=0)
        assert reason(trust(root), root.issue()) is None
        below = Authority("middle", root).issue()
        assert reason(trust(root), below) == "CN=root may not have further authorities below it"

    def test_self_issued_ca_certificate_does_not_count_for_the_path_length(self) -> None:
        """RFC 5280 6.1.4 (l): made when its key changes."""
        root = Authority(path_length=0)
        renewed = Authority("root", root, path_length=0)
        assert reason(trust(root), renewed.issue()) is None
        below = Authority("middle", renewed).issue()
        assert reason(trust(root), below) == "CN=root may not have further authorities below it"

    @pytest.mark.parametrize(
        ("extension", "problem"),
        [
            (usage(digital_signature=True), "may not issue certificates"),
            (usage(key_cert_sign=True), None),
            (
                (x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), False),
                "may not issue certificates of clients",
            ),
            ((x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]), False), None),
            (
                (x509.UnrecognizedExtension(x509.ObjectIdentifier("1.2.3.4"), b"\x05\x00"), True),
                "has a critical extension that is not understood",
            ),
        ],
    )
    def test_intermediate_cas_extensions_decide_whether_its_clients_are_trusted(
        self, extension: Extension, problem: str | None
    ) -> None:
        root = Authority()
        leaf = Authority("middle", root, extensions=[extension]).issue()
        assert reason(trust(root), leaf) == (problem and f"CN=middle {problem}")

    def test_client_recheck_refuses_a_new_chain_with_name_constraints_that_openssl_has_not_verified(
        self,
    ) -> None:
        old, new = Authority("old"), Authority("new")
        key = Authority("middle").key
        narrow = x509.NameConstraints([x509.DNSName("example.com")], excluded_subtrees=None)
        by_old = Authority("middle", old, key=key)
        by_new = Authority("middle", new, key=key, extensions=[(narrow, True)])
        leaf = by_old.issue()
        shown = Issued(leaf.certificate, leaf.key, (by_old.certificate, by_new.certificate))
        found = trust(old).verify(shown.ders, Clock().now_ms())
        assert isinstance(found, Trusted)
        assert "narrows names" in (reason(trust(new), shown, before=found.path) or "")
        assert reason(trust(new), shown) is None, "just verified by OpenSSL, by this path"


class TestLists:
    def test_crl_revokes_only_the_client_certificates_that_it_lists(self) -> None:
        root = Authority()
        alice, bob = root.issue("alice"), root.issue("bob")
        by = trust(root, crl=root.crl(alice))
        assert reason(by, alice) == "CN=alice is revoked by CN=root"
        assert reason(by, bob) is None

    def test_ca_without_a_crl_is_not_checked_for_revocation(self) -> None:
        root, other = Authority(), Authority("other")
        leaf = other.issue()
        assert reason(trust(root, other, crl=root.crl(leaf)), leaf) is None

    def test_revoked_intermediate_ca_is_distrusted_even_as_a_trust_anchor(self) -> None:
        root = Authority()
        middle = Authority("middle", root)
        leaf = middle.issue()
        for anchors in ((root,), (root, middle)):
            assert reason(trust(*anchors, crl=root.crl(middle)), leaf) == "CN=middle is revoked by CN=root"

    def test_crl_of_an_intermediate_ca_revokes_its_clients(self) -> None:
        root = Authority()
        middle = Authority("middle", root)
        leaf = middle.issue("alice")
        assert reason(trust(root, crl=middle.crl(leaf)), leaf) == "CN=alice is revoked by CN=middle"

    def test_crl_from_an_intermediate_without_crl_sign_usage_blocks_all_its_clients(self) -> None:
        """What it would have said is not known, so nobody below gets in."""
        root = Authority()
        middle = Authority("middle", root, extensions=[usage(key_cert_sign=True)])
        leaf = middle.issue("alice")
        assert reason(trust(root), leaf) is None
        assert "keyUsage without cRLSign" in (reason(trust(root, crl=middle.crl()), leaf) or "")

    def test_crls_of_several_distribution_points_all_apply(self) -> None:
        root = Authority()
        alice, bob, carol = (root.issue(name) for name in ("alice", "bob", "carol"))
        lists = root.crl(alice, extensions=[point("http://ca/1")]) + root.crl(
            bob, extensions=[point("http://ca/2")]
        )
        by = trust(root, crl=lists)
        assert [reason(by, item) is None for item in (alice, bob, carol)] == [False, False, True]

    def test_crl_limited_to_users_or_cas_applies_only_to_those_certificates(self) -> None:
        root = Authority()
        middle, alice = Authority("middle", root), root.issue("alice")
        users = root.crl(middle, alice, extensions=[point(only_contains_user_certs=True)])
        authorities = root.crl(middle, extensions=[point(only_contains_ca_certs=True)])
        below = middle.issue()
        assert reason(trust(root, crl=users), alice) == "CN=alice is revoked by CN=root"
        assert reason(trust(root, crl=users), below) is None
        assert reason(trust(root, crl=users + authorities), below) == "CN=middle is revoked by CN=root"

    def test_expired_crl_rejects_clients_or_stays_in_use_as_configured(self) -> None:
        root = Authority()
        alice, bob = root.issue("alice"), root.issue("bob")
        crl = root.crl(alice, begin=-20.0, seconds=-10.0)
        assert reason(trust(root, crl=crl), bob) == "the revocation list of CN=root has expired"
        lax = trust(root, crl=crl, reject_expired=False)
        assert reason(lax, bob) is None
        assert reason(lax, alice) == "CN=alice is revoked by CN=root"
        assert [item.issuer for item in lax.expired(Clock().now_ms())] == ["CN=root"]
        assert lax.next_expiry_ms(Clock().now_ms()) is None

    def test_newer_of_two_crls_from_one_ca_applies(self) -> None:
        root = Authority()
        alice = root.issue("alice")
        old, new = root.crl(begin=-600), root.crl(alice, begin=-60)
        assert reason(trust(root, crl=old + new), alice) is not None
        assert reason(trust(root, crl=new + old), alice) is not None


class TestPeers:
    def test_peer_certificate_is_rechecked_when_the_trust_settings_change(self) -> None:
        old, new = Authority("old"), Authority("new")
        leaf = old.issue()
        in_force = [trust(old)]
        peer = PeerChain(leaf.ders, lambda: in_force[0], Clock().now_ms)
        assert peer.problem() is None
        in_force[0] = trust(old, new)
        assert peer.problem() is None
        in_force[0] = trust(new)
        assert peer.problem() == "no authority of ca_path issued it"
        in_force[0] = trust(old, crl=old.crl(leaf))
        assert "revoked" in (peer.problem() or "")

    def test_recheck_of_a_known_certificate_path_verifies_no_signature_again(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        root = Authority()
        leaf = Authority("middle", root).issue()
        in_force = [trust(root)]
        peer = PeerChain(leaf.ders, lambda: in_force[0], Clock().now_ms)
        assert peer.problem() is None
        monkeypatch.setattr(tls_trust, "issued_by", lambda *_: pytest.fail("checked again"))
        in_force[0] = trust(root)
        assert peer.problem() is None

    @pytest.mark.parametrize("what", ["list", "authority"])
    def test_peer_certificate_is_rechecked_as_time_passes(self, what: str) -> None:
        clock = Clock()
        root = Authority(seconds=DAY_S if what == "authority" else 9 * DAY_S)
        by = trust(root, crl=root.crl(seconds=DAY_S) if what == "list" else b"")
        peer = PeerChain(root.issue().ders, lambda: by, clock.now_ms)
        assert peer.problem() is None
        clock.ahead_s = DAY_S - 60
        assert peer.problem() is None
        clock.ahead_s = DAY_S + 60
        assert "has expired" in (peer.problem() or "")


def test_expired_list_is_not_reported_beside_its_successor() -> None:
    root, namesake = Authority(), Authority()
    stale = root.crl(begin=-2 * DAY_S, seconds=-DAY_S)
    assert trust(root, crl=stale + root.crl()).expired(Clock().now_ms()) == []
    assert len(trust(root, namesake, crl=stale + namesake.crl()).expired(Clock().now_ms())) == 1
