"""`Payloads` as producers and consumers of any client library use it."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from rivven.testing.canary import leaks
from rivven_client.payloads import PayloadDamaged, PayloadNotSealed, PayloadRefused, Payloads
from rivven_keys.keyring_file import keyring_at
from rivven_keys.provider import KeyProviderError, KeyRefused

SECRET = "marker of a payload 7731"
RECORD = f'{{"id": 7, "name": "{SECRET}", "amount": 1.50}}'


@pytest.fixture
def keyring(tmp_path: Path) -> Path:
    path = tmp_path / "keys" / "keyring"
    keyring_at(path).create()
    return path


@pytest.fixture
def payloads(keyring: Path) -> Iterator[Payloads]:
    with Payloads(keyring_at(keyring), fields={"customers": ["/name"]}, plain=["news"]) as made:
        yield made


def test_client_encrypted_payload_is_decrypted_by_another_client_with_the_same_keyring(
    payloads: Payloads, keyring: Path
) -> None:
    with Payloads(keyring_at(keyring), fields={"customers": ["/name"]}, plain=["news"]) as reader:
        for topic in ("orders", "customers", "news"):
            value, headers = payloads.seal(topic, RECORD, [("trace", b"1")])
            assert headers[0] == ("trace", b"1")
            assert value is not None
            assert bool(leaks([SECRET], {"value": value, "headers": repr(headers)})) is (topic == "news")
            assert reader.open(topic, value, headers) == RECORD.encode()
    value, _ = payloads.seal("customers", RECORD)
    assert (
        value is not None and value.startswith(b'{"id": 7, "name": "') and value.endswith(b'"amount": 1.50}')
    )


def test_payload_decryption_accepts_headers_in_the_form_of_each_client_library(payloads: Payloads) -> None:
    for given in (None, [], (), {}, {"a": "b"}, [("a", None)], iter([("a", b"b")])):
        value, headers = payloads.seal("t", b"x", given)
        assert payloads.open("t", value, tuple(headers)) == b"x"
        assert payloads.open("t", value, dict(headers)) == b"x"


def test_payload_encryption_leaves_a_tombstone_as_a_tombstone(payloads: Payloads) -> None:
    assert payloads.seal("t", None, [("a", b"b")]) == (None, [("a", b"b")])
    assert payloads.open("t", None, None) is None
    value, headers = payloads.seal("t", b"")
    assert value and payloads.open("t", value, headers) == b""


def test_payload_encryption_reports_readiness_once_its_data_key_is_cached(
    payloads: Payloads, keyring: Path
) -> None:
    assert payloads.can_seal("news") and not payloads.can_seal("t")
    payloads.prepare("news")
    payloads.prepare("t")
    assert payloads.can_seal("t")
    value, headers = payloads.seal("t", b"x")
    with Payloads(keyring_at(keyring)) as reader:
        assert reader.can_open("t", None) and not reader.can_open("t", headers)
        assert reader.open("t", value, headers) == b"x"
        assert reader.can_open("t", headers)
        assert not reader.can_seal("t")


def test_plaintext_record_is_refused_on_a_topic_that_requires_encrypted_payloads(payloads: Payloads) -> None:
    for headers in (None, [("trace", b"1")]):
        with pytest.raises(PayloadNotSealed, match=r"^orders: a record is not encrypted; if that is right"):
            payloads.open("orders", RECORD.encode(), headers)
    assert payloads.open("news", b"x", None) == b"x"


def test_forged_header_does_not_make_a_plaintext_record_pass_as_encrypted(payloads: Payloads) -> None:
    """The broker has the headers of sealed records, and may put them on others."""
    _, headers = payloads.seal("orders", b"x")
    header = dict(headers)["rivven-payload"]
    assert isinstance(header, bytes)
    by_field = header.replace(b"}", b',"fields":["/nothing"]}')
    with pytest.raises(
        PayloadNotSealed, match=r"^orders: a record's producer has not encrypted the whole value"
    ):
        payloads.open("orders", b"{}", {"rivven-payload": by_field})
    with pytest.raises(PayloadNotSealed, match=r"^customers: a record's producer has not encrypted /name"):
        payloads.open("customers", b"{}", {"rivven-payload": by_field})
    for topic, value in (("orders", RECORD), ("customers", RECORD), ("customers", "{}")):
        _, headers = payloads.seal(topic, RECORD)
        with pytest.raises(PayloadDamaged, match=f"^{topic}: "):
            payloads.open(topic, value.encode(), headers)


def test_payload_that_cannot_be_encrypted_is_refused_without_quoting_it(payloads: Payloads) -> None:
    _, headers = payloads.seal("orders", b"x")
    refusals = [
        (
            "customers",
            f'{{"nome": "{SECRET}"}}',
            None,
            "customers: a payload has no field /name; if that",
        ),
        ("customers", f'{{"name": "{SECRET}"', None, "customers: a payload is not JSON"),
        ("customers", SECRET.encode() + b"\xff", None, "customers: a payload is not JSON"),
        (
            "orders",
            SECRET,
            headers,
            "orders: leave out the header rivven-payload, which belongs to another encrypted record",
        ),
    ]
    for topic, value, given, reason in refusals:
        with pytest.raises(PayloadRefused) as caught:
            payloads.seal(topic, value, given)
        assert str(caught.value).startswith(reason)
        assert caught.value.__context__ is None and SECRET not in str(caught.value)


def test_payload_encryption_refuses_an_object_that_is_not_bytes_or_text(payloads: Payloads) -> None:
    for topic in ("orders", "customers"):
        with pytest.raises(TypeError, match=f"^{topic}: a payload must be bytes or text, not dict$"):
            payloads.seal(topic, {"name": SECRET})  # type: ignore[arg-type]


def test_payload_encryption_fails_when_no_key_is_available(payloads: Payloads, keyring: Path) -> None:
    keyring.rename(keyring.with_name("elsewhere"))
    with pytest.raises(KeyProviderError, match="there is no keyring"):
        payloads.seal("t", b"x")
    with pytest.raises(KeyProviderError):
        payloads.prepare("t")


def test_payload_encryption_accepts_a_single_field_path_instead_of_a_list(keyring: Path) -> None:
    value, _ = Payloads(keyring_at(keyring), fields={"t": "/name"}).seal("t", RECORD)
    assert value is not None and value.startswith(b'{"id": 7') and SECRET.encode() not in value


def test_payload_encryption_refuses_an_invalid_field_path_at_construction(keyring: Path) -> None:
    with pytest.raises(PayloadRefused, match=r"^fields of t: 'name' is not a valid path of a field"):
        Payloads(keyring_at(keyring), fields={"t": ["name"]})


def test_error_for_a_payload_from_another_key_provider_names_that_provider(payloads: Payloads) -> None:
    _, headers = payloads.seal("t", b"x")
    header = dict(headers)["rivven-payload"]
    assert isinstance(header, bytes)
    with pytest.raises(KeyRefused, match="wrapped by kms, not by a keyring file"):
        payloads.open("t", b"x", {"rivven-payload": header.replace(b'"file"', b'"kms"')})


def test_payload_key_rotation_leaves_old_records_readable(payloads: Payloads) -> None:
    old = payloads.seal("t", b"old")
    payloads.rotate()
    new = payloads.seal("t", b"new")
    assert old[1] != new[1]
    assert [payloads.open("t", *item) for item in (old, new)] == [b"old", b"new"]
