"""OAUTHBEARER over the wire of the shipped broker: bearer tokens of a scripted issuer, good and bad ones."""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any

import pytest
import yaml

from rivven.core.watched_files import SETTLE_S
from rivven.errors import ErrorCode
from rivven.protocol.api import ApiKey
from rivven.protocol.messages import SaslHandshakeRequest
from rivven.testing.canary import leaks
from rivven_client import TLS, sync
from rivven_client.error_texts import are_signing_keys_missing
from tests.conformance.bearer import (
    LISTENER,
    MECHANISM,
    REFUSAL,
    broker_for,
    login,
    message,
    put,
    refusal,
    works,
)
from tests.conformance.wire import Refused, Wire
from tests.shipped.broker import BrokerDidNotStart, ShippedBroker
from tests.shipped.issuer import (
    ScriptedIssuer,
    SigningKey,
    answer,
    answer_json,
    assemble,
    claims,
    hmac_token,
    unavailable,
)

pytestmark = pytest.mark.slow

QUICK_REFETCH = "import rivven.identity.oidc.jwks as jwks; jwks.REFETCH_SECONDS_MIN = 0.1"


@pytest.fixture(scope="module")
def issuer(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ScriptedIssuer]:
    from tests.shipped.pki import make_pki

    keys = SigningKey("ES256", "es"), SigningKey("RS256", "rs")
    with ScriptedIssuer(make_pki(tmp_path_factory.mktemp("issuer")), *keys) as issuer:
        yield issuer


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory, issuer: ScriptedIssuer) -> Iterator[ShippedBroker]:
    directory = tmp_path_factory.mktemp("broker")
    with broker_for(directory, issuer.settings(groups_claim="groups", prefix="kc-")) as broker:
        broker.until(lambda: "keys of" in broker.tail())
        yield broker


def test_valid_jwt_signed_by_either_issuer_key_logs_in(broker: ShippedBroker, issuer: ScriptedIssuer) -> None:
    for key in issuer.keys:
        with login(broker, issuer.token(key=key)) as wire:
            assert works(wire)
    broker.until(lambda: "authenticated User:kc-alice" in broker.logged())


def test_jwt_without_kid_is_accepted(broker: ShippedBroker, issuer: ScriptedIssuer) -> None:
    for key in issuer.keys:
        login(broker, key.token(claims(issuer.url), kid=None)).close()


@pytest.mark.nightly
def test_session_ends_when_its_jwt_expires(broker: ShippedBroker, issuer: ScriptedIssuer) -> None:
    end = int(time.time()) + 4
    with login(broker, issuer.token(exp=end)) as wire:
        assert int((end - time.time()) * 1000) <= wire.session_lifetime_ms <= 4_000
        assert works(wire)
        assert wire.is_closed()


def test_jwt_is_renewed_on_the_live_connection(broker: ShippedBroker, issuer: ScriptedIssuer) -> None:
    with login(broker, issuer.token(exp=int(time.time()) + 60)) as wire:
        first = wire.session_lifetime_ms
        wire.call(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism=MECHANISM))
        assert wire.token(message(issuer.token())) == b""
        assert wire.session_lifetime_ms > 200_000 > first
        assert works(wire)
        time.sleep(1.1)  # Kafka's least time between two renewals
        wire.call(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism=MECHANISM))
        with pytest.raises(Refused):
            wire.token(message(issuer.token("mallory")))


def attacks(issuer: ScriptedIssuer) -> list[tuple[str, str]]:
    """(token, what the operator reads)."""
    es, rs = issuer.keys
    foreign = SigningKey("ES256", "es")
    now = int(time.time())
    good = claims(issuer.url)
    return [
        (assemble({"alg": "none"}, good, lambda _: b""), "alg: 'none'"),
        (hmac_token(rs.public_pem(), {"alg": "HS256", "kid": "rs"}, good), "alg: 'HS256'"),
        (issuer.token(key=foreign), "signature: "),
        (foreign.token(good, jwk=foreign.jwk(), jku="https://localhost:1/keys"), "signature: "),
        (es.token(good, kid="rs"), "alg: ES256 is not what the key is for"),
        (issuer.token(_claim_names={"groups": "src1"}), "groups: the issuer has left the groups out"),
        (issuer.token(hasgroups=True), "groups: the issuer has left the groups out"),
        (es.token(good, crit=["b64"], b64=False), "crit: "),
        (issuer.token(iss=issuer.url + "/"), "iss: "),
        (issuer.token(aud="another"), "aud: "),
        (issuer.token(aud=None), "aud: "),
        (issuer.token(exp=None), "exp: missing"),
        (issuer.token(exp=now - 3600), "exp: expired"),
        (issuer.token(exp=10**400), "exp: the token's claim is not a valid Unix time"),
        (issuer.token(nbf=now + 3600), "nbf: "),
        (issuer.token(iat=now + 3600), "iat: "),
        (issuer.token(sub=None), "sub: "),
        (issuer.token(pad="x" * 17_000), "more than 16384 characters"),
        (es.token(good)[:-6], "signature: "),
        ("garbage", "not a signed JWT"),
        ("rvn_garbage", "API token"),
    ]


def test_every_bad_jwt_gets_the_same_refusal_and_its_reason_is_logged(
    broker: ShippedBroker, issuer: ScriptedIssuer
) -> None:
    asked = len(issuer.requests)
    for token, reason in attacks(issuer):
        text = refusal(broker, token)
        assert reason in text, (reason, text)
        assert token[-40:] not in text
    assert "authorization identity" in refusal(broker, issuer.token(), "a=root")
    assert len(issuer.requests) == asked


def test_jwt_appears_in_no_log_metric_or_response(broker: ShippedBroker, issuer: ScriptedIssuer) -> None:
    good, bad = issuer.token(jti="canary"), issuer.token(aud="canary-audience", exp=1)
    login(broker, good).close()
    refusal(broker, bad)
    metrics = broker.metrics().encode()
    assert b'rivven_oidc_key_fetches_total{issuer="' + issuer.url.encode() in metrics
    outputs = {"log": broker.log.read_bytes(), "metrics": metrics}
    assert leaks([part for token in (good, bad) for part in token.split(".")[1:]], outputs) == []
    assert leaks([good], {"control": good}) != []


def test_failed_oauthbearer_login_is_reported_although_the_client_hangs_up_early(
    broker: ShippedBroker, issuer: ScriptedIssuer
) -> None:
    before = len(broker.log.read_text())
    with Wire(broker.connection(), login=False) as wire:
        wire.call(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism=MECHANISM))
        assert wire.token(message(issuer.token(aud="another"))).decode() == REFUSAL
    broker.until(lambda: "aud: " in broker.log.read_text()[before:])
    assert broker.log.read_text()[before:].count("aud: ") == 1


def test_malformed_oauthbearer_message_is_refused_at_once(broker: ShippedBroker) -> None:
    for data in (b"", b"\x01", b"n,,\x01auth=Basic x\x01\x01", b"\xff" * 100):
        with Wire(broker.connection(), login=False) as wire:
            wire.call(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism=MECHANISM))
            with pytest.raises(Refused) as caught:
                wire.token(data)
            assert caught.value.code == 58


def test_jwt_that_claims_a_local_name_is_refused(tmp_path: Path, issuer: ScriptedIssuer) -> None:
    with broker_for(tmp_path / "b", issuer.settings(groups_claim="groups")) as broker:
        assert "super user" in refusal(broker, issuer.token("admin")) or broker.logs("local user")
        assert "the group name" in refusal(broker, issuer.token("bob", groups=["*"]))
        with login(broker, issuer.token("bob", groups=["admin"])) as wire:
            assert works(wire)


@pytest.mark.nightly
def test_issuer_key_rotation_does_not_interrupt_logins(tmp_path: Path, issuer: ScriptedIssuer) -> None:
    with ScriptedIssuer(issuer.pki) as own, broker_for(tmp_path / "b", own.settings()) as broker:
        login(broker, own.token()).close()
        own.keys = [SigningKey("RS256", "new")]
        with login(broker, own.token()) as wire:  # It waits for the next fetch of the keys.
            assert works(wire)


@pytest.mark.nightly
def test_issuer_outage_keeps_the_last_good_keys_in_use(tmp_path: Path, issuer: ScriptedIssuer) -> None:
    with ScriptedIssuer(issuer.pki) as own, broker_for(tmp_path / "b", own.settings()) as broker:
        login(broker, own.token()).close()
        own.script = unavailable
        assert_must_try_again(broker, own.token(key=SigningKey("ES256", "unknown")))
        broker.until(lambda: "answered 503 instead of 200" in broker.logged())
        login(broker, own.token()).close()
        assert "signature: " in refusal(broker, own.token(key=SigningKey()))


def assert_must_try_again(broker: ShippedBroker, token: str) -> None:
    with pytest.raises(Refused) as caught:
        login(broker, token)
    assert caught.value.code == ErrorCode.REQUEST_TIMED_OUT
    assert are_signing_keys_missing(caught.value.text)


def test_broker_starts_without_its_provider_and_refuses_only_the_jwts_that_it_can_judge(
    tmp_path: Path, issuer: ScriptedIssuer
) -> None:
    with ScriptedIssuer(issuer.pki) as own:
        own.script = unavailable
        with broker_for(tmp_path / "b", own.settings()).patch(QUICK_REFETCH, after_imports=True) as broker:
            assert_must_try_again(broker, own.token())
            assert broker.metric("rivven_authentication_failures_total", required=False) == 0
            assert "exp: expired" in refusal(broker, own.token(exp=1))

            own.script = None
            login(broker, own.token()).close()
            assert "signature: " in refusal(broker, own.token(key=SigningKey()))
            unlisted = own.token(key=SigningKey(kid="unlisted"))
            assert "is not a key of" in refusal(broker, unlisted)
            own.script = unavailable
            assert "was not a key of" in refusal(broker, unlisted)


def test_sdk_repeats_a_call_of_the_admin_api_until_its_jwt_can_be_checked(
    tmp_path: Path, issuer: ScriptedIssuer
) -> None:
    with ScriptedIssuer(issuer.pki) as own:
        broker = broker_for(tmp_path / "b", own.settings()).patch(QUICK_REFETCH, after_imports=True)
        own.script = lambda handler: not logged(broker, "authentication from") and unavailable(handler)
        with broker:
            place = {"servers": broker.connection().bootstrap, "tls": TLS(ca=broker.pki.ca)}
            jwt = own.token(), time.time() + 300
            with sync.Admin(**place, admin_url=broker.admin_url(), oidc=lambda: jwt) as admin:
                assert "alice" in str(admin.api.get("/v1/whoami"))
            assert logged(broker, "by BEARER failed", "cannot be fetched")


def test_key_that_its_issuer_lists_twice_logs_in(tmp_path: Path, issuer: ScriptedIssuer) -> None:
    key = SigningKey()
    with ScriptedIssuer(issuer.pki, key, key) as own, broker_for(tmp_path / "b", own.settings()) as broker:
        login(broker, own.token()).close()
        assert "signature: " in refusal(broker, own.token(key=SigningKey()))


def slow(handler: BaseHTTPRequestHandler) -> bool:
    time.sleep(8)
    return False


def redirected(handler: BaseHTTPRequestHandler) -> bool:
    answer(handler, 302, b"", Location="/elsewhere")
    return True


def huge(handler: BaseHTTPRequestHandler) -> bool:
    answer(handler, 200, b'{"keys": [' + b" " * 300_000 + b"]}")
    return True


def compressed(handler: BaseHTTPRequestHandler) -> bool:
    answer(handler, 200, b"\x1f\x8b", Content_Encoding="gzip")
    return True


def of_another_issuer(handler: BaseHTTPRequestHandler) -> bool:
    answer_json(handler, {"issuer": "https://evil.example", "jwks_uri": "https://evil.example/keys"})
    return True


def in_the_clear(handler: BaseHTTPRequestHandler) -> bool:
    host = handler.headers["Host"]
    answer_json(handler, {"issuer": f"https://{host}", "jwks_uri": f"http://{host}/keys"})
    return True


def at_no_host(handler: BaseHTTPRequestHandler) -> bool:
    answer_json(
        handler, {"issuer": f"https://{handler.headers['Host']}", "jwks_uri": "https://xn--a.example"}
    )
    return True


WRONG_ANSWERS = {
    slow: "no complete answer within 5 s",
    redirected: "answered 302",
    huge: "more than 262144 bytes",
    compressed: "is compressed",
    of_another_issuer: "the discovery document belongs to another issuer",
    in_the_clear: "must be https",
    at_no_host: "InvalidCodepoint",
}


@pytest.mark.nightly
def test_issuer_keys_are_not_taken_from_an_invalid_response(tmp_path: Path, issuer: ScriptedIssuer) -> None:
    with contextlib.ExitStack() as running:
        scripted = {script: running.enter_context(ScriptedIssuer(issuer.pki)) for script in WRONG_ANSWERS}
        for script, one in scripted.items():
            one.script = script
        settings = [item.settings(prefix=f"{number}-") for number, item in enumerate(scripted.values())]
        with broker_for(tmp_path / "b", *settings) as broker:
            for script, one in scripted.items():
                reason = WRONG_ANSWERS[script]
                broker.until(lambda url=one.url, reason=reason: logged(broker, url, reason))  # type: ignore[misc]
            assert all("/elsewhere" not in item.requests for item in scripted.values())
            with Wire(broker.connection()) as wire:  # other ways in do not wait for it
                assert works(wire)
            for mended in (redirected, at_no_host):
                scripted[mended].script = None
                login(broker, scripted[mended].token()).close()


def logged(broker: ShippedBroker, *texts: str) -> bool:
    """Whether one line of the broker's log has all of the texts."""
    return any(all(text in line for text in texts) for line in broker.log.read_text().splitlines())


def test_keys_are_not_fetched_from_an_issuer_with_an_untrusted_certificate(
    tmp_path: Path, issuer: ScriptedIssuer
) -> None:
    from tests.shipped.pki import make_pki

    stranger = make_pki(tmp_path / "stranger")
    settings = issuer.settings(ca_path=str(stranger.ca))
    with broker_for(tmp_path / "b", settings) as broker:
        broker.until(lambda: "CERTIFICATE_VERIFY_FAILED" in broker.tail())


def test_removing_an_issuer_from_the_issuers_file_ends_its_users_connections(
    tmp_path: Path, issuer: ScriptedIssuer
) -> None:
    path = tmp_path / "issuers.yaml"
    with ScriptedIssuer(issuer.pki) as second:
        both = [issuer.settings(prefix="one-"), second.settings(prefix="two-")]
        path.write_text(yaml.safe_dump({"issuers": both[1:]}))
        with broker_for(tmp_path / "b", issuers_file=str(path)) as broker:
            with login(broker, second.token()) as stays:
                began = time.monotonic()
                path.write_text("")  # as an editor begins
                time.sleep(0.02)
                path.write_text(yaml.safe_dump({"issuers": both}))
                empty_s = time.monotonic() - began
                broker.until(lambda: "reloaded, 2 issuers" in broker.logged())
                assert empty_s >= SETTLE_S or works(stays), "a file that is briefly empty ends nothing"
            with login(broker, issuer.token()) as gone, login(broker, second.token()) as stays:
                assert works(gone) and works(stays)
                put(path, "issuers: [{issuer: broken")
                broker.until(lambda: "not reloaded" in broker.tail())
                assert works(gone)
                put(path, yaml.safe_dump({"issuers": both[1:]}))
                assert gone.is_closed()
                assert works(stays)
            assert "is not a trusted issuer" in refusal(broker, issuer.token())
            path.write_text(yaml.safe_dump({"issuers": both}))
            broker.until(lambda: broker.logged().count("reloaded, 2 issuers") == 2)
            login(broker, issuer.token()).close()


GOOD_ISSUER = {"issuer": "https://a.example", "audiences": ["x"]}


@pytest.mark.parametrize("where", ["listener", "admin", "both"])
@pytest.mark.nightly_variants
def test_oidc_issuer_needs_a_name_prefix_when_client_certificates_are_also_used(
    tmp_path: Path, issuer: ScriptedIssuer, where: str
) -> None:
    """CN=alice of an authority and alice of an issuer are not one person, wherever certificates are shown."""
    broker = broker_for(tmp_path / "b", issuer.settings())
    broker.init()
    pki = tmp_path / "b" / "pki"
    tls = {"cert_path": str(pki / "server.crt"), "key_path": str(pki / "server.key")}
    asking = {**tls, "ca_path": str(pki / "ca.crt"), "client_auth": "required"}
    certificates = {"name": "ssl", "bind": "127.0.0.1:0", "protocol": "ssl", "tls": asking}
    if where != "admin":
        broker.change(listeners=[dict(LISTENER), certificates])
    if where != "listener":
        broker.change(admin={"bind": "127.0.0.1:0", "tls": dict(asking)})
    with pytest.raises(BrokerDidNotStart, match="needs a prefix, as it is not the only external source"):
        broker.start()


@pytest.mark.parametrize(
    ("keys", "reason"),
    [
        (
            {"listeners": [LISTENER | {"protocol": "sasl_plaintext"}]},
            "listeners[0].sasl: OAUTHBEARER sends the token",
        ),
        ({"auth": {"oidc": {"issuers": [{"issuer": "https://a.example"}]}}}, "audiences: is required"),
        (
            {"auth": {"oidc": {"issuers": [{"issuer": "http://a.example", "audiences": ["x"]}]}}},
            "http://a.example/.well-known/openid-configuration must be https",
        ),
        (
            {
                "auth": {
                    "oidc": {
                        "issuers": [
                            {"issuer": "https://a.example", "audiences": ["x"], "prefix": "a-"},
                            {"issuer": "https://b.example", "audiences": ["x"]},
                        ]
                    }
                }
            },
            "issuer https://b.example needs a prefix",
        ),
        ({"auth": {"oidc": {"issuers_file": "/does/not/exist"}}}, "No such file"),
        (
            {"auth": {"oidc": {"issuers": [GOOD_ISSUER]}}, "listeners": [LISTENER | {"sasl": ["PLAIN"]}]}
            | {"admin": {"enabled": False}},
            "auth.oidc: the setting has no effect: no listener offers OAUTHBEARER",
        ),
    ],
)
@pytest.mark.nightly_variants
def test_invalid_oidc_configuration_stops_the_start_with_its_reason(
    tmp_path: Path, keys: dict[str, Any], reason: str
) -> None:
    broker = ShippedBroker(tmp_path / "b")
    broker.init()
    broker.change(**keys)
    with pytest.raises(BrokerDidNotStart, match=re.escape(reason)):
        broker.start()
