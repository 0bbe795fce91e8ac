"""`Payloads` as producers and consumers of any client library use it."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from rivven.testing.canary import leaks
from rivven_client.payloads import PayloadDamaged, PayloadNotSealed, PayloadRefused, Payloads
from rivven_client.payloads.fields import Fields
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


@pytest.mark.parametrize(
    ("paths", "record"),
    [
        (["/cards/*/number?"], '{"cards": {"number": "4111"}}'),
        (["/cards/*/number?"], '{"cards": {"*": {}, "visa": {"number": "4111"}}}'),
        (["/cards/*/number?", "/cards/number?"], '{"cards": {"visa": {"number": "4111"}}}'),
        (["/*/phones/*?"], '[{"phones": []}, {"phones": {"home": "4111"}}]'),
        (["/*/number?"], '{"number": "4111"}'),
    ],
)
def test_array_that_became_an_object_is_refused_although_its_field_is_optional(
    keyring: Path, paths: list[str], record: str
) -> None:
    with pytest.raises(PayloadRefused, match="must have an array at") as caught:
        Payloads(keyring_at(keyring), fields={"t": paths}).seal("t", record)
    assert "4111" not in str(caught.value)


def test_paths_may_name_both_shapes_of_a_field(keyring: Path) -> None:
    payloads = Payloads(keyring_at(keyring), fields={"t": ["/cards/*/number?", "/cards/number?"]})
    for cards in ('{"number": "my card", "limit": 1}', '[{"number": "my card"}]', "{}", "null"):
        record = f'{{"cards": {cards}}}'.encode()
        value, headers = payloads.seal("t", record)
        assert value is not None and b"my card" not in value
        assert payloads.open("t", value, headers) == record


def test_stored_record_with_an_object_for_an_array_still_opens(
    keyring: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fields, record = {"t": ["/name", "/cards/*/number?"]}, b'{"name": "Ann", "cards": {"number": 1}}'
    with monkeypatch.context() as patch:
        patch.setattr(Fields, "find_to_seal", Fields.find)  # as up to 0.6.0
        stored = Payloads(keyring_at(keyring), fields=fields).seal("t", record)
    assert Payloads(keyring_at(keyring), fields=fields).open("t", *stored) == record


def test_accept_plain_reads_older_records_and_encrypts_new_ones(keyring: Path) -> None:
    fields = {"t": ["/name", "/phone"]}
    strict = Payloads(keyring_at(keyring), fields=fields)
    service = Payloads(keyring_at(keyring), fields=fields, accept_plain=["t", "whole"])
    for older in ({"plain": ["t"]}, {"fields": {"t": ["/name"]}}, {"fields": {"t": ["/name", "/phone?"]}}):
        stored = Payloads(keyring_at(keyring), **older).seal("t", RECORD)  # type: ignore[arg-type]
        with pytest.raises(PayloadNotSealed):
            strict.open("t", *stored)
        assert service.open("t", *stored) == RECORD.encode()
    with pytest.raises(PayloadRefused, match="/phone"):
        service.seal("t", RECORD)
    record = f'{{"name": "{SECRET}", "phone": "{SECRET}"}}'.encode()
    for topic in ("t", "whole"):
        value, headers = service.seal(topic, record)
        assert value is not None and SECRET.encode() not in value
        assert strict.open(topic, value, headers) == record
        with pytest.raises(PayloadDamaged):
            service.open(topic, record, headers)
    with pytest.raises(PayloadNotSealed, match="accept_plain"):
        service.open("other", record, None)


def test_plain_overrides_fields_with_a_warning(keyring: Path, caplog: pytest.LogCaptureFixture) -> None:
    payloads = Payloads(keyring_at(keyring), fields={"both": ["/name"], "t": ["/name"]}, plain=["both", "u"])
    [warning] = caplog.messages
    assert warning.startswith("both: ") and "accept_plain" in warning
    assert payloads.seal("both", RECORD) == (RECORD.encode(), [])


@pytest.mark.parametrize(
    "wrong", [{"accept_plain": "t"}, {"accept_plain": ["t"], "plain": ["t"]}, {"check_secs": 0}], ids=str
)
def test_payload_settings_that_cannot_be_meant_are_refused(keyring: Path, wrong: dict[str, object]) -> None:
    with pytest.raises(PayloadRefused, match=next(iter(wrong))):
        Payloads(keyring_at(keyring), **wrong)  # type: ignore[arg-type]
