"""The format of signed modules and statements."""

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from rivven.http.admin.request_checks import UPLOAD_BYTES_MAX
from rivven_shared import wasm_signatures as s

VENDOR, CLUSTER, NEXT, STRANGER = (bytes([number]) * 32 for number in range(4))
HEADER = b"\0asm\1\0\0\0"
CODE = HEADER + b"\1\x81\x80\x80\x80\0\0"
"""Its one section has a padded size, as Go's linker writes it."""
SIGNED = s.sign_module(CODE, VENDOR, "clean", 3)
PARTS = s.split(SIGNED)
OF_VENDOR = SIGNED[len(CODE) :]


def countersigned(key=CLUSTER, cluster="c", realm="acme/prod"):
    found = s.verify_vendor(PARTS, [s.public_key_of(VENDOR)])
    return CODE + s.countersignature(key, "clean", 3, found.sha256, PARTS.of_vendor, cluster, realm)


def verified(data):
    return s.verify_module(data, [s.public_key_of(CLUSTER)], "c", "acme/prod")


def test_wasm_module_with_both_signatures_verifies_to_its_code_and_name():
    found = verified(countersigned())
    assert (found.name, found.version, found.code) == ("clean", 3, CODE)
    assert found.vendor == s.key_id(s.public_key_of(VENDOR))
    assert s.sign_module(countersigned(), VENDOR, "clean", 3) == SIGNED
    assert UPLOAD_BYTES_MAX == s.FILE_BYTES_MAX


def test_signed_wasm_statement_matches_the_documented_format():
    _, signature, text = PARTS.of_vendor.split(".", 2)
    key = Ed25519PublicKey.from_public_bytes(s.public_key_of(VENDOR))
    key.verify(bytes.fromhex(signature), b"rivven vendor 1\0" + text.encode())


@pytest.mark.medium
def test_signed_wasm_module_with_any_byte_changed_or_cut_off_is_refused():
    data = countersigned()
    for at in range(len(data)):
        for changed in (data[:at], data[:at] + bytes([data[at] ^ 1 << at % 8]) + data[at + 1 :]):
            with pytest.raises(s.SignatureRefused):
                verified(changed)


@pytest.mark.parametrize(
    ("data", "line"),
    [
        (SIGNED, "not countersigned"),
        (countersigned(STRANGER), "not trusted"),
        (countersigned(cluster="other"), "another cluster"),
        (countersigned(realm=""), "another tenant"),
        (countersigned() + b"\0", "cut off"),
        (countersigned() + s.section(b"name", ""), "a section follows"),
        (SIGNED + OF_VENDOR, "twice"),
        (countersigned() + countersigned()[len(SIGNED) :], "twice"),
        (CODE + countersigned()[len(SIGNED) :], "out of order"),
        (CODE + OF_VENDOR[:2] + bytes([OF_VENDOR[2] | 0x80, 0]) + OF_VENDOR[3:], "malformed"),
        (HEADER + b"\1\x80\x80\x80\x80\x80\0", "size field"),
        (HEADER + b"\0\1\5hello", "size field"),
        (HEADER + b"\1\0" * (s.SECTIONS_MAX + 1), "more than"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_badly_signed_wasm_module_is_refused_with_the_reason(data, line):
    with pytest.raises(s.SignatureRefused, match=line):
        verified(data)


@pytest.mark.parametrize(("name", "version"), [("", 1), ("a/b", 1), ("a\n", 1), ("a", 0), ("a", True)])
def test_wasm_module_with_an_invalid_name_is_refused_even_from_a_trusted_vendor(name, version):
    claims = {"name": name, "version": version, "sha256": verified(countersigned()).sha256}
    parts = PARTS._replace(of_vendor=s.sign_statement(VENDOR, "vendor", claims))
    with pytest.raises(s.SignatureRefused, match="a module's"):
        s.verify_vendor(parts, [s.public_key_of(VENDOR)])


def test_signed_wasm_deployment_cannot_be_used_as_a_key_rotation_statement():
    pinned = [s.public_key_of(CLUSTER)]
    statement = s.sign_statement(CLUSTER, "deployment", {"key": s.public_key_of(STRANGER).hex()})
    assert s.verify_statement(statement, "deployment", pinned)
    assert s.trusted_keys(pinned, [statement]) == pinned


def test_wasm_signing_key_rotation_chain_trusts_only_successors_of_the_pinned_key():
    keys = [s.public_key_of(key) for key in (VENDOR, CLUSTER, NEXT)]
    chain = [s.sign_key_succession(VENDOR, keys[1]), "noise", s.sign_key_succession(CLUSTER, keys[2])]
    chain.append(s.sign_key_succession(VENDOR, s.public_key_of(STRANGER)))
    assert s.trusted_keys(keys[1:2], chain) == keys[1:]
    assert s.trusted_keys(keys[:1], chain[:3]) == keys


@pytest.mark.parametrize(
    "pem",
    [
        "",
        s.private_pem(VENDOR),
        s.public_pem(s.public_key_of(VENDOR)) * 2,
        s.public_pem(b"\1" + bytes(31)),
        s.public_pem(bytes.fromhex("c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a")),
    ],
    ids=["empty", "private", "two", "order 1", "order 8"],
)
def test_invalid_public_key_for_wasm_signatures_is_refused(pem):
    with pytest.raises(s.SignatureRefused):
        s.public_key(pem)
