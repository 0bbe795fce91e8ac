"""The provider `pkcs11` on SoftHSM."""

import os
import threading
from dataclasses import replace
from types import SimpleNamespace

import pkcs11
import pytest
from pkcs11 import Attribute, TokenFlag

from rivven_client.payloads import PayloadDamaged, Payloads
from rivven_keys import pkcs11 as implementation
from rivven_keys.pkcs11 import Pkcs11Provider
from rivven_keys.pkcs11_session import TOKENS
from rivven_keys.propagation_wait import SETTLE_SECONDS
from rivven_keys.provider import KeyGone, KeyRefused, ProviderUnavailable
from tests.conformance.key_providers import CONTEXT, PLAIN, Conformance, Subject
from tests.shipped.softhsm import PIN, SoftToken
from tests.shipped.waiting import until
from tests.unit.keys.clock import HandClock

pytestmark = pytest.mark.slow


@pytest.fixture
def token(tmp_path, monkeypatch):
    return SoftToken(tmp_path, monkeypatch)


@pytest.fixture
def provider(token):
    made = Pkcs11Provider(token.settings)
    yield made
    made.close()


class TestSoftHsm(Conformance):
    @pytest.fixture
    def subject(self, token, provider):
        return Subject(provider, token.outage, "rivven:v77-00000000", (PIN,))


def test_new_pkcs11_key_is_not_extractable_and_a_destroyed_one_leaves_the_token(token, provider):
    old = provider.current_id("")
    provider.rotate("")
    provider.destroy(old)
    [key] = token.keys()
    assert key[Attribute.ALWAYS_SENSITIVE] and key[Attribute.NEVER_EXTRACTABLE] and key[Attribute.PRIVATE]
    assert not (key[Attribute.WRAP] or key[Attribute.UNWRAP] or key[Attribute.DERIVE])
    with pytest.raises(pkcs11.AttributeSensitive):
        key[Attribute.VALUE]


def test_extractable_or_ambiguous_pkcs11_key_wraps_nothing(token, provider):
    token.make("weak", extractable=True)
    with pytest.raises(KeyRefused, match="sensitive and not extractable"):
        provider.wrap("weak", PLAIN, CONTEXT)
    token.make("rivven")
    with pytest.raises(KeyRefused, match="several keys"):
        provider.wrap("", PLAIN, CONTEXT)


def watch_logins(monkeypatch, flags=None):
    """The PINs that reach the token. SoftHSM neither counts them nor locks itself."""
    tried, find = [], TOKENS._token

    def watched(config):
        real = find(config)
        return SimpleNamespace(
            label=real.label,
            flags=flags or real.flags,
            open=lambda **named: tried.append(named["user_pin"]) or real.open(**named),
        )

    monkeypatch.setattr(TOKENS, "_token", watched)
    return tried


def test_wrong_pkcs11_pin_is_tried_once_and_a_corrected_one_immediately(token, provider, monkeypatch):
    provider.close()
    tried = watch_logins(monkeypatch)
    token.pin.write_text("mistyped")
    for each in (provider, provider, Pkcs11Provider(token.settings)):
        with pytest.raises(KeyRefused, match="refused the PIN in file:") as refused:
            each.current_id("")
        assert "mistyped" not in str(refused.value)
    token.pin.write_text(PIN)
    assert provider.current_id("")
    assert tried == ["mistyped", PIN]


@pytest.mark.parametrize("flag", [TokenFlag.USER_PIN_FINAL_TRY, TokenFlag.USER_PIN_LOCKED])
def test_pkcs11_provider_does_not_use_the_last_pin_attempt(provider, monkeypatch, flag):
    provider.close()
    tried = watch_logins(monkeypatch, flag)
    with pytest.raises(KeyRefused, match="lock"):
        provider.current_id("")
    assert not tried


@pytest.mark.parametrize("loss", ["session", "login", "module"])
def test_lost_pkcs11_session_is_reopened_and_no_key_counts_as_destroyed(token, provider, loss):
    wrapped = provider.wrap("", PLAIN, CONTEXT)
    provider.rotate("")
    session = token.use(lambda session: session)
    if loss == "login":
        other = session.token.open()
        session.close()
        TOKENS._sessions[token.settings.module, token.label] = other
    else:
        session.close() if loss == "session" else pkcs11.lib(str(token.settings.module.resolve())).finalize()
    assert provider.state(wrapped.key_id) == "enabled"
    assert provider.unwrap(wrapped, CONTEXT) == PLAIN


def test_missing_pkcs11_key_is_no_proof_of_destruction_right_after_start_or_on_an_empty_token(token):
    clock = HandClock()
    provider = Pkcs11Provider(token.settings, clock, earlier_changes=True)
    with pytest.raises(ProviderUnavailable, match="not known everywhere"):
        provider.destroy("rivven:v2-00000000")
    clock.seconds += SETTLE_SECONDS
    with pytest.raises(KeyGone):
        provider.destroy("rivven:v2-00000000")
    known = provider.current_id("")
    token.keys()[0].destroy()
    with pytest.raises(KeyRefused, match="no AES key rivven"):
        provider.destroy(known)


def test_pkcs11_key_that_its_owner_has_deleted_counts_as_destroyed(token, provider):
    token.make("payments")
    old = provider.current_id("payments")
    token.keys("payments")[0].destroy()
    assert provider.destroy(old).complete and provider.state(old) == "destroyed"


def test_pkcs11_token_fault_is_not_reported_as_a_key_mismatch(provider, monkeypatch):
    wrapped = provider.wrap("", PLAIN, CONTEXT)

    def broken(*_):
        raise pkcs11.GeneralError

    monkeypatch.setattr(implementation, "_decrypt", broken)
    with pytest.raises(ProviderUnavailable, match="GeneralError"):
        provider.unwrap(wrapped, CONTEXT)


def test_slow_pkcs11_token_blocks_no_caller(token, provider):
    hasty, entered, answer = replace(token.settings, timeout_secs=0.05), threading.Event(), threading.Event()

    def hang():
        with pytest.raises(ProviderUnavailable, match="no answer in time"):
            TOKENS.call(hasty, lambda _session: (entered.set(), answer.wait()))
        return entered.is_set()

    try:
        until(hang)
        with pytest.raises(ProviderUnavailable, match="no answer in time"):
            Pkcs11Provider(hasty).rotate("")
    finally:
        answer.set()
    assert len(provider.describe("")) == 1


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_forked_worker_logs_in_to_the_pkcs11_token_by_itself(token, provider):
    wrapped, inherited = provider.wrap("", PLAIN, CONTEXT), token.use(lambda session: session)
    if (child := os.fork()) == 0:
        code = 1
        try:
            code = provider.unwrap(wrapped, CONTEXT) != PLAIN or token.use(lambda own: own is inherited)
        finally:
            os._exit(code)
    assert os.waitpid(child, 0)[1] == 0
    assert provider.unwrap(wrapped, CONTEXT) == PLAIN


def test_missing_or_invalid_pkcs11_module_is_named_in_the_error(token):
    for path, reason in ((token.files / "missing.so", "no such file"), (token.pin, "loading")):
        with pytest.raises(KeyRefused, match=f"pkcs11.module: .*{reason}"):
            Pkcs11Provider(replace(token.settings, module=path)).current_id("")


def test_pkcs11_payloads_decrypt_after_rotation_but_not_with_a_foreign_key(token, provider):
    token.make("other")
    with Payloads(provider) as ours, Payloads(provider, key="other") as theirs:
        sealed, foreign = ours.seal("t", b"x"), theirs.seal("t", b"x")
        provider.rotate("")
    with Payloads(provider) as reader:
        assert reader.open("t", *sealed) == b"x"
        with pytest.raises(PayloadDamaged, match="is not a trusted key"):
            reader.open("t", *foreign)


@pytest.mark.parametrize("appended", [b"", b"the token's!"])
def test_pkcs11_wrap_is_refused_if_the_token_replaces_the_callers_nonce(provider, monkeypatch, appended):
    encrypt = implementation._encrypt
    monkeypatch.setattr(
        implementation, "_encrypt", lambda *given: bytes(12) + encrypt(*given)[12:] + appended
    )
    with pytest.raises(KeyRefused, match="the caller's nonce"):
        provider.wrap("", PLAIN, CONTEXT)
