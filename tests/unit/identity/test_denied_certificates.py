"""The deny-list: what an entry may look like and which certificates it means."""

from __future__ import annotations

import pytest

from rivven.identity import denied_certificates
from rivven.identity.authenticator import Credential
from rivven.identity.denied_certificates import DeniedCertificates, DeniedEntryError, parse_denied

FINGERPRINT = "4f" * 32
CERTIFICATE = Credential("certificate", FINGERPRINT, issuer="CN=Our CA,O=We", serial="a3f")


@pytest.mark.parametrize(
    "line",
    [
        f"sha256:{FINGERPRINT}",
        "sha256:" + ":".join(["4F"] * 32) + "   # stolen laptop",
        "serial:a3f",
        "serial:0A:3F",
        "serial:A3F issuer:CN=Our CA,O=We",
    ],
)
def test_certificate_on_the_deny_list_is_refused(line: str) -> None:
    denied = parse_denied(["# lost", "", line])
    assert "deny-list" in str(denied.reason(CERTIFICATE))
    assert denied.reason(Credential("password", FINGERPRINT, serial="a3f")) is None


@pytest.mark.parametrize(
    "line", ["sha256:" + "00" * 32, "serial:a3", "serial:a3f issuer:CN=Other", "# serial:a3f"]
)
def test_certificate_not_on_the_deny_list_is_accepted(line: str) -> None:
    assert parse_denied([line]).reason(CERTIFICATE) is None


@pytest.mark.parametrize("line", ["sha256:4f", "serial:", "serial:xyz", "4f4f", "serial:1 subject:CN=x"])
def test_invalid_deny_list_entry_is_named_in_the_error(line: str) -> None:
    with pytest.raises(DeniedEntryError, match="entry 2"):
        parse_denied(["serial:1", line])


def test_certificate_deny_list_has_a_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(denied_certificates, "ENTRIES_MAX", 2)
    with pytest.raises(DeniedEntryError, match="more than 2"):
        parse_denied(["serial:1", "serial:2", "serial:3"])


def test_two_certificate_deny_lists_merge_into_one() -> None:
    both = parse_denied(["serial:1"]) | parse_denied(["serial:a3f"])
    assert both.reason(CERTIFICATE)
    assert DeniedCertificates().reason(CERTIFICATE) is None


@pytest.mark.parametrize(
    ("line", "issuer"),
    [
        ("serial=0A3F issuer=O = We, CN = Our CA #lost", "CN=Our CA,O=We"),
        ("serial:serial=0A3F issuer:issuer= /O=We/CN=Our CA", "CN=Our CA,O=We"),
        ("serial:2623 (0xa3f) issuer:CN = CA #2 # lost", r"CN=CA \#2"),
        ("serial:a3f issuer:2.5.4.5=#130137,CN=CA #lost", "2.5.4.5=#130137,CN=CA"),
        (f"sha256 Fingerprint={FINGERPRINT}", "CN=CA"),
    ],
)
def test_deny_list_takes_what_tools_print(line: str, issuer: str) -> None:
    assert parse_denied([line]).reason(Credential("certificate", FINGERPRINT, issuer=issuer, serial="a3f"))
