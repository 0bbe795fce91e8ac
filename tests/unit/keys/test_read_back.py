"""A wrapped key is opened once before the broker stores it or a producer seals with it."""

import logging

import pytest

from rivven.keys.metered_provider import MeteredProvider
from rivven_client.payloads import Payloads
from rivven_keys.provider import (
    BLOB_BYTES_MAX,
    KeyGone,
    KeyRefused,
    ProviderUnavailable,
)
from tests.unit.keys.scripted_provider import ScriptedProvider


def by_the_broker(provider):
    MeteredProvider(provider).wrap("", bytes(32), {})


def by_a_producer(provider):
    with Payloads(provider) as payloads:
        payloads.seal("orders", b"value")


def failing_to_unwrap(error):
    provider = ScriptedProvider()
    provider.failure = lambda call, _use: error if call == "unwrap" else None
    return provider


both = pytest.mark.parametrize("wrap", [by_the_broker, by_a_producer])


@both
@pytest.mark.parametrize(
    ("change", "words"),
    [
        (lambda wrapped: wrapped._replace(blob=wrapped.blob + b"nonce"), "does not open"),
        (lambda wrapped: wrapped._replace(blob=bytes(BLOB_BYTES_MAX + 1)), "too long"),
        (lambda wrapped: wrapped._replace(provider="other"), "names another provider"),
    ],
)
def test_wrapped_key_that_fails_its_read_back_check_is_refused(wrap, change, words):
    provider = ScriptedProvider()
    provider.wrap = lambda *arguments: change(provider.keyring.wrap(*arguments))
    with pytest.raises(KeyRefused, match=words):
        wrap(provider)


@both
def test_wrapped_key_that_unwraps_to_a_different_key_is_refused(wrap):
    provider = ScriptedProvider()
    provider.unwrap = lambda *_: b"x" * 32
    with pytest.raises(KeyRefused, match="another key"):
        wrap(provider)


@both
@pytest.mark.parametrize(
    ("raised", "seen"),
    [(KeyRefused, KeyRefused), (KeyGone, ProviderUnavailable), (ProviderUnavailable, ProviderUnavailable)],
)
def test_failed_read_back_of_a_wrapped_key_is_never_reported_as_a_destroyed_key(wrap, raised, seen):
    with pytest.raises(seen):
        wrap(failing_to_unwrap(raised("no")))


def test_denied_unwrap_of_a_new_key_fails_the_broker_but_only_warns_an_encrypting_producer(caplog):
    provider = failing_to_unwrap(KeyRefused("no", access_denied=True))
    with pytest.raises(KeyRefused, match="does not open"):
        by_the_broker(provider)
    with Payloads(provider) as payloads:
        payloads.seal("orders", b"value")
        payloads.seal("news", b"value")
    [warning] = [each for each in caplog.records if each.levelno == logging.WARNING]
    assert "unchecked" in warning.getMessage()
