"""No line of a trail has a secret that its form gives away, wherever it stands and wherever a text is cut."""

from __future__ import annotations

import random
from base64 import b64encode, urlsafe_b64encode

import pytest

from rivven.audit.events import TEXT_CHARS_MAX, AuditEvent, encode
from rivven.identity.decoy_credentials import Decoys
from rivven.identity.passwords import generate_password
from rivven.identity.tokens.token_format import new_token
from rivven.telemetry.redaction import redact_text
from rivven.text import hide_secrets, hide_tokens, label_text, truncate_text

_random = random.Random(1).randbytes
TOKEN = new_token(_random)
_WORD = urlsafe_b64encode(_random(32)).decode().rstrip("=")
_BASIC = b64encode(b"alice:correct horse").decode()
SECRETS = {
    "API token": ("rvn_" + TOKEN.token_id, TOKEN.text[20:], ""),
    "in capitals": (TOKEN.text[:20].upper(), TOKEN.text[20:].upper(), ""),
    "delegation token": ("", TOKEN.kafka_password, ""),
    "invitation": ("rvi_", _WORD, ""),
    "cookie": ("rvc_", bytes(range(100, 132)).hex(), ""),
    "JWT": ("eyJhbGciOiJFUzI1NiJ9.eyJzdWIiOiJhbGljZSJ9.", _WORD, ""),
    "generated password": ("", generate_password(_random), ""),
    "header": ("Basic ", _BASIC, ""),
    "setting": ("sasl.password=", "correct-horse-battery", ""),
    "URL": ("https://alice:", "correct-horse-battery", "@host"),
}
TEXTS = ("action", "resource", "principal", "reason", "listener", "mechanism", "request_id", "tenant")


def pieces(secret: str) -> list[str]:
    return [secret[at : at + 8] for at in range(len(secret) - 7)]


@pytest.mark.parametrize("kind", SECRETS)
@pytest.mark.parametrize("before", ["", "app", "app-", "'", "x" * (TEXT_CHARS_MAX - 40)], ids=len)
def test_secrets_are_hidden_in_every_audit_field(kind: str, before: str) -> None:
    text = before + "".join(SECRETS[kind])
    event = AuditEvent("session", **dict.fromkeys(TEXTS, text), details={"one": text, "many": [text]})
    written = encode(event, 0, 0, "").decode() + redact_text(text)
    assert [piece for piece in pieces(SECRETS[kind][1]) if piece in written] == []


@pytest.mark.parametrize("kind", SECRETS)
def test_truncating_an_audit_text_leaves_no_unredacted_part_of_a_secret(kind: str) -> None:
    text = "client " + "".join(SECRETS[kind])
    for characters in range(len(text)):
        short = truncate_text(text, characters)
        assert len(short) <= characters
        assert not any(piece in hide_secrets(short) for piece in pieces(SECRETS[kind][1]))


def test_secret_hiding_leaves_ordinary_names_unchanged() -> None:
    for text in (
        "topic:rvi_customer_orders_v1",
        "surveyJanuaryResults.v1",
        "secret:token-hash",
        "the Basic credentials lack a user or a password",
        "user:CN=alice,OU=payments",
        "consumer-shop-1-0b7e3c1e-52a4-4b7e-9d3e-7f1f0c6a9b21",
        "0123456789abcdef" * 4,
    ):
        assert hide_secrets(text) == text


def test_hiding_a_token_in_metrics_keeps_its_id_and_the_metric_syntax() -> None:
    assert hide_tokens(b'm{topic="%s"} 1' % TOKEN.text.encode()) == (
        b'm{topic="rvn_%s[hidden]"} 1' % TOKEN.token_id.encode()
    )


@pytest.mark.parametrize("kind", SECRETS)
def test_metric_labels_hide_secrets_and_stay_distinct(kind: str) -> None:
    before, secret, after = SECRETS[kind]
    one, other = (label_text(before + each + after) for each in (secret, secret[1::-1] + secret[2:]))
    assert one != other and not any(piece in one for piece in pieces(secret))


def test_audit_digest_of_a_login_name_depends_on_key_and_tenant_but_not_on_the_namespace() -> None:
    digest = Decoys(b"k" * 32).name_digest
    assert digest("bob@acme/prod") == Decoys(b"k" * 32).name_digest("bob@acme")
    assert len({digest("bob"), digest("bob@acme"), Decoys(b"j" * 32).name_digest("bob")}) == 3
