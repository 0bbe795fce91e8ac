"""The bytes of sealed payloads: as the formats page's examples have them, and open for nothing else."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from rivven_client.payloads.fields import Fields
from rivven_client.payloads.format import (
    NONCE_BYTES,
    KeyHeader,
    PayloadDamaged,
    PayloadError,
    PayloadNotSealed,
    PayloadRefused,
    PayloadSeal,
    SealingRules,
)
from rivven_keys.provider import WrappedKey
from tests.dev.runbook import blocks

FORMATS = Path(__file__).parents[3] / "docs" / "internals/formats.md"
SECTION = "Values that clients encrypt"
DATA_KEY = bytes(range(32))
NONCES = [bytes(range(12)), bytes(range(12, 24))]
WHOLE, BY_FIELD = json.loads(dict(blocks(FORMATS, SECTION))["json"])


def seal(example: dict[str, Any], **changes: str) -> PayloadSeal:
    given = example | changes
    header = given["header"].encode()
    named = KeyHeader.decode("t", header)
    assert named.encode() == header
    return PayloadSeal(given["topic"], header, DATA_KEY, Fields(named.fields) if named.fields else None)


def test_documented_encrypted_payload_examples_match_what_is_written_and_read() -> None:
    sealed = bytes.fromhex(WHOLE["sealed in hex"])
    assert seal(WHOLE).seal(NONCES[0], WHOLE["plain"].encode()) == sealed
    assert seal(WHOLE).open(sealed) == WHOLE["plain"].encode()
    fields, text = Fields(["/name", "/cards/*/number"]), BY_FIELD["plain"]
    assert seal(BY_FIELD).seal_fields(NONCES, text, fields.find(text)) == BY_FIELD["sealed"].encode()
    assert seal(BY_FIELD).open(BY_FIELD["sealed"].encode()) == text.encode()


def test_documented_decryption_program_opens_the_example_payloads() -> None:
    names: dict[str, Any] = {}
    exec(dict(blocks(FORMATS, SECTION))["python"], names)
    opened, header = names["opened"], WHOLE["header"].encode()
    assert opened(DATA_KEY, "orders", header, bytes.fromhex(WHOLE["sealed in hex"])) == b"one order"
    from base64 import b64decode

    sealed, header = json.loads(BY_FIELD["sealed"]), BY_FIELD["header"].encode()
    assert opened(DATA_KEY, "customers", header, b64decode(sealed["name"]), "/name") == b'"Ann"'
    number = b64decode(sealed["cards"][0]["number"])
    assert opened(DATA_KEY, "customers", header, number, "/cards/0/number") == b'"4111"'


def test_encrypted_payload_opens_only_unchanged_and_with_its_topic_and_header() -> None:
    sealed = bytes.fromhex(WHOLE["sealed in hex"])
    others = [
        seal(WHOLE, topic="order"),
        seal(WHOLE, header=WHOLE["header"].replace("0011", "0012")),
        PayloadSeal("orders", WHOLE["header"].encode(), bytes(32), None),
    ]
    for other in others:
        with pytest.raises(PayloadDamaged):
            other.open(sealed)
    for position in range(len(sealed)):
        changed = bytearray(sealed)
        changed[position] ^= 1
        with pytest.raises(PayloadDamaged, match=r"^orders: a payload was changed"):
            seal(WHOLE).open(bytes(changed))
        with pytest.raises(PayloadDamaged):
            seal(WHOLE).open(sealed[:position])


def test_encrypted_field_opens_only_at_its_own_path() -> None:
    text = '{"name": "Ann", "cards": [{"number": "1"}, {"number": "2"}]}'
    nonces = [bytes([item]) * NONCE_BYTES for item in range(3)]
    found = Fields(["/name", "/cards/*/number"]).find(text)
    sealed = json.loads(seal(BY_FIELD).seal_fields(nonces, text, found))
    swapped = sealed | {"cards": sealed["cards"][::-1]}
    in_plain = sealed | {"name": "Ann"}
    for forged, path in ((swapped, "/cards/0/number"), (in_plain, "/name"), (sealed | {"name": 7}, "/name")):
        with pytest.raises(PayloadDamaged, match=f"^customers: the field {path} of a payload was changed"):
            seal(BY_FIELD).open(json.dumps(forged).encode())
    for broken in (b"{", b"\xff", b'{"name": 1}'):
        with pytest.raises(PayloadDamaged, match=r"^customers: a payload (is not JSON|has no field /cards)"):
            seal(BY_FIELD).open(broken)


@pytest.mark.parametrize(
    "header",
    [
        b"",
        b"{",
        b"[]",
        b"\xff",
        b"[" * 100_000,
        b"{}",
        WHOLE["header"].replace('"AAEC"', "7").encode(),
        WHOLE["header"].replace("AAEC", "!").encode(),
        BY_FIELD["header"].replace('["', '[1,"').encode(),
    ],
    ids=lambda header: header[:20],
)
def test_malformed_payload_encryption_header_is_refused(header: bytes) -> None:
    with pytest.raises(PayloadDamaged, match=r"^t: the header rivven-payload is not a valid header"):
        KeyHeader.decode("t", header)


def test_payload_of_a_newer_encryption_format_is_reported_as_such() -> None:
    with pytest.raises(PayloadDamaged, match="is of format 2, this client reads 1"):
        KeyHeader.decode("t", WHOLE["header"].replace('"version":1', '"version":2').encode())


def test_payload_data_key_appears_in_no_repr() -> None:
    assert DATA_KEY.hex() not in repr(vars(seal(WHOLE))) and repr(DATA_KEY) not in repr(vars(seal(WHOLE)))
    assert "AAEC" in KeyHeader("1", WrappedKey("file", "k", b"\0\1\2")).encode().decode()


def test_client_refuses_a_payload_with_fewer_encrypted_fields_than_configured() -> None:
    rules = SealingRules({"customers": ["/name", "/phone?"]}, plain=["old"])
    assert rules.fields_to_decrypt("orders", ()) is None and rules.fields_to_decrypt("customers", ()) is None
    for topic, sealed, lacking in (
        ("orders", ("/a",), "the whole value"),
        ("customers", ("/name",), "/phone"),
        ("customers", ("/x",), "/name"),
    ):
        with pytest.raises(
            PayloadNotSealed, match=f"^{topic}: a record's producer has not encrypted {lacking}$"
        ):
            rules.fields_to_decrypt(topic, sealed)
    more = rules.fields_to_decrypt("customers", ("/name", "/phone", "/x"))
    assert more is not None and more.needed == {"/name"}, "what may be missing for one side may be for both"
    in_plain = rules.fields_to_decrypt("old", ("/a",))
    assert in_plain is not None and not in_plain.needed
    with pytest.raises(PayloadDamaged, match="'a' is not a valid path"):
        rules.fields_to_decrypt("old", ("a",))
    with pytest.raises(
        PayloadRefused, match=r"^fields of t: 'name' is not a valid path of a field: write /name"
    ):
        SealingRules({"t": ["name"]}, [])
    assert issubclass(PayloadRefused, PayloadError)
