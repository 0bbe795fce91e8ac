"""The key providers against real servers: AWS KMS as moto serves it, and OpenBao itself."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest

from rivven.config.storage import KmsConfig, VaultConfig
from rivven.keys.kms import KmsProvider
from rivven.keys.vault import VaultProvider
from rivven_keys.provider import KeyGone, KeyProviderError, KeyRefused, ProviderUnavailable
from rivven_keys.vault_session import VaultSession
from tests.conformance.key_providers import CONTEXT, PLAIN, Conformance, Subject
from tests.shipped.kms import ACCESS_KEY, ACCOUNT, REGION, MotoServer
from tests.shipped.openbao import KEY, OpenBao, TokenReviewer, openbao_program, service_account_jwt
from tests.shipped.pki import make_pki
from tests.shipped.relay import Relay

pytestmark = pytest.mark.medium


ALIAS = "alias/rivven"


@pytest.fixture(scope="module")
def moto(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MotoServer]:
    with MotoServer(tmp_path_factory.mktemp("moto")) as server:
        yield server


@pytest.mark.nightly
class TestMoto(Conformance):
    """What moto tells otherwise than the service's documentation is overridden here and said why; the
    scripted server of the unit tests goes by the documentation."""

    @pytest.fixture
    def subject(self, moto: MotoServer, monkeypatch: pytest.MonkeyPatch) -> Iterator[Subject]:
        monkeypatch.setenv("TEST_KEY_ID", ACCESS_KEY[0])
        monkeypatch.setenv("TEST_SECRET", ACCESS_KEY[1])
        client = moto.client()
        made = client.create_key(Description="the first")["KeyMetadata"]["KeyId"]
        with suppress(client.exceptions.NotFoundException):
            client.delete_alias(AliasName=ALIAS)
        client.create_alias(AliasName=ALIAS, TargetKeyId=made)
        with Relay(moto.url) as relay:
            section = {
                "key_id": ALIAS,
                "region": REGION,
                "endpoint_url": relay.url,
                "access_key_id": "env:TEST_KEY_ID",
                "secret_access_key": "env:TEST_SECRET",
            }
            provider = KmsProvider(KmsConfig.model_validate(section))
            unknown = f"arn:aws:kms:{REGION}:{ACCOUNT}:key/00000000-0000-4000-8000-000000000000"
            yield Subject(
                provider,
                relay.outage,
                unknown,
                ACCESS_KEY,
                completes=False,
                unknown_name="alias/no-such-key",
                remembers_keys=False,
            )
            provider.close()

    def test_kek_rotation_keeps_the_old_key_and_wraps_with_the_new_one(self, subject: Subject) -> None:
        """Without the last step: moto denies access where the service says IncorrectKeyException."""
        provider = subject.provider
        old_id, old = provider.current_id(""), provider.wrap("", PLAIN, CONTEXT)
        made = provider.rotate("")
        new = provider.wrap("", PLAIN, CONTEXT)
        assert made == provider.current_id("") == new.key_id != old_id == old.key_id
        assert provider.unwrap(old, CONTEXT) == provider.unwrap(new, CONTEXT) == PLAIN
        subject.refused(KeyRefused, lambda: provider.unwrap(old._replace(key_id=made), CONTEXT))

    def test_destroyed_kek_unwraps_nothing_while_other_keks_still_work(self, subject: Subject) -> None:
        """moto still decrypts with a key that waits for its deletion."""
        provider = subject.provider
        old = provider.current_id("")
        provider.rotate("")
        new = provider.wrap("", PLAIN, CONTEXT)
        destruction = provider.destroy(old)
        assert not destruction.complete and destruction.until_ms is not None
        days = (destruction.until_ms / 1000 - time.time()) / 86_400
        assert 6.9 < days < 7.1
        assert [item.state for item in provider.describe("")][-2:] == ["pending-destruction", "enabled"]
        assert provider.unwrap(new, CONTEXT) == PLAIN


@pytest.fixture(scope="module")
def bao(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OpenBao]:
    program, reason = openbao_program()
    if program is None:
        if os.environ.get("RIVVEN_REQUIRE_INTEROP") == "1":
            pytest.fail(reason)
        pytest.skip(reason)
    with OpenBao(program, tmp_path_factory.mktemp("openbao")) as server:
        yield server


Connect = Callable[..., VaultProvider]


@pytest.fixture
def connect(monkeypatch: pytest.MonkeyPatch) -> Iterator[Connect]:
    """Makes providers of a server by its address, with a token or another way to log in."""
    made: list[VaultProvider] = []

    def connect(address: str, token: str = "", **auth: object) -> VaultProvider:
        monkeypatch.setenv("TEST_TOKEN", token)
        section = {"address": address, "auth": auth or {"token": "env:TEST_TOKEN"}}
        made.append(VaultProvider(VaultConfig.model_validate(section)))
        return made[-1]

    yield connect
    for provider in made:
        provider.close()


class TestOpenBao(Conformance):
    @pytest.fixture
    def subject(self, bao: OpenBao, connect: Connect) -> Iterator[Subject]:
        bao.renew_key(KEY)
        token = bao.token("rivven-operator")
        with Relay(bao.url) as relay:
            yield Subject(connect(relay.url, token), relay.outage, f"{KEY}:v77", (token,))

    def test_key_provider_reports_an_unknown_key_as_gone(self, subject: Subject) -> None:
        """The operator's policy is for one key: to others it says no before it looks whether they exist."""
        provider = subject.provider
        wrapped = provider.wrap("", PLAIN, CONTEXT)._replace(key_id=subject.unknown_id)
        subject.refused(KeyGone, lambda: provider.unwrap(wrapped, CONTEXT))
        subject.refused(KeyGone, lambda: provider.destroy(subject.unknown_id))
        subject.refused(KeyRefused, lambda: provider.current_id(subject.unknown_name))
        subject.refused(KeyRefused, lambda: provider.wrap(subject.unknown_name, PLAIN, CONTEXT))


def test_openbao_root_token_gets_a_missing_key_error_and_creates_no_key(
    bao: OpenBao, connect: Connect
) -> None:
    provider = connect(bao.url, bao.root_token)
    with pytest.raises(KeyGone, match="no key mistyped"):
        provider.wrap("mistyped", PLAIN, CONTEXT)
    with pytest.raises(KeyGone):
        provider.current_id("mistyped")


def test_openbao_policy_for_the_broker_allows_only_what_the_broker_needs(
    bao: OpenBao, connect: Connect
) -> None:
    bao.renew_key(KEY)
    provider = connect(bao.url, bao.token("rivven-broker"))
    wrapped = provider.wrap("", PLAIN, CONTEXT)
    assert provider.unwrap(wrapped, CONTEXT) == PLAIN
    for call in (lambda: provider.rotate(""), lambda: provider.current_id("other")):
        with pytest.raises(KeyRefused, match="permission denied"):
            call()
    connect(bao.url, bao.token("rivven-operator")).rotate("")
    with pytest.raises(KeyRefused, match="permission denied"):
        provider.destroy(wrapped.key_id)
    assert provider.unwrap(wrapped, CONTEXT) == PLAIN


@pytest.mark.parametrize("options", [{"type": "rsa-2048"}, {"derived": True}, {"type": "ed25519"}])
def test_key_provider_refuses_keys_of_unsupported_types(
    bao: OpenBao, connect: Connect, options: dict[str, object]
) -> None:
    bao.make_key("other-type", **options)
    try:
        with pytest.raises(KeyRefused, match="binds no associated data"):
            connect(bao.url, bao.root_token).wrap("other-type", PLAIN, CONTEXT)
    finally:
        bao.delete_key("other-type")


@pytest.mark.parametrize("kind", ["aes128-gcm96", "aes256-gcm96", "chacha20-poly1305", "xchacha20-poly1305"])
def test_openbao_key_provider_works_with_every_key_type_that_authenticates_a_context(
    bao: OpenBao, connect: Connect, kind: str
) -> None:
    bao.make_key("some-type", type=kind)
    try:
        provider = connect(bao.url, bao.root_token)
        wrapped = provider.wrap("some-type", PLAIN, CONTEXT)
        assert provider.unwrap(wrapped, CONTEXT) == PLAIN
        with pytest.raises(KeyProviderError):
            provider.unwrap(wrapped, {})
    finally:
        bao.delete_key("some-type")


def test_openbao_key_that_its_owner_has_deleted_counts_as_destroyed(bao: OpenBao, connect: Connect) -> None:
    bao.make_key("short-lived")
    provider = connect(bao.url, bao.root_token)
    old = provider.current_id("short-lived")
    bao.delete_key("short-lived")
    assert provider.destroy(old).complete


def test_soft_deleted_openbao_key_is_refused_as_such_and_is_not_destroyed(
    bao: OpenBao, connect: Connect
) -> None:
    bao.make_key("soft")
    provider = connect(bao.url, bao.root_token)
    wrapped = provider.wrap("soft", PLAIN, CONTEXT)
    bao.types("bao delete transit/keys/soft/soft-delete")
    for call in (lambda: provider.unwrap(wrapped, CONTEXT), lambda: provider.wrap("soft", PLAIN, CONTEXT)):
        with pytest.raises(KeyRefused, match="soft-deleted"):
            call()
    assert provider.state(wrapped.key_id) == "disabled"


def test_openbao_key_below_a_sealed_namespace_is_unavailable_and_not_destroyed(
    bao: OpenBao, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    made = tmp_path / "namespace.json"
    bao.types(f"bao namespace create -format=json -key-shares=1 -key-threshold=1 outer > {made}")
    unseal = f"bao namespace unseal outer {json.loads(made.read_text())['key_shares'][0]}"
    bao.types(
        f"{unseal}; bao namespace create -ns=outer inner; bao secrets enable -ns=outer/inner transit;"
        f" bao write -ns=outer/inner -f transit/keys/{KEY}"
    )
    monkeypatch.setenv("TEST_TOKEN", bao.root_token)
    section = {"address": bao.url, "namespace": "outer/inner", "auth": {"token": "env:TEST_TOKEN"}}
    with closing(VaultProvider(VaultConfig.model_validate(section))) as provider:
        wrapped = provider.wrap("", PLAIN, CONTEXT)
        bao.types("bao namespace seal outer")
        for ask in (provider.destroy, provider.state, lambda _: provider.unwrap(wrapped, CONTEXT)):
            with pytest.raises(ProviderUnavailable, match="sealed"):
                ask(wrapped.key_id)
        bao.types(unseal)
        assert provider.unwrap(wrapped, CONTEXT) == PLAIN


def test_revoked_openbao_token_is_refused(bao: OpenBao, connect: Connect) -> None:
    token = bao.token()
    provider = connect(bao.url, token)
    provider.current_id("")
    bao.client().auth.token.revoke(token)
    with pytest.raises(KeyRefused, match="permission denied"):
        provider.current_id("")


def test_openbao_approle_logs_in_again_after_its_token_is_revoked(
    bao: OpenBao, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    role_id, secret_id = bao.approle()
    monkeypatch.setenv("TEST_SECRET_ID", secret_id)
    provider = connect(bao.url, method="approle", role_id=role_id, secret_id="env:TEST_SECRET_ID")
    wrapped = provider.wrap("", PLAIN, CONTEXT)
    bao.revoke_logins("approle")
    assert provider.unwrap(wrapped, CONTEXT) == PLAIN
    monkeypatch.setenv("TEST_SECRET_ID", "00000000-0000-0000-0000-000000000000")
    other = connect(bao.url, method="approle", role_id=role_id, secret_id="env:TEST_SECRET_ID")
    with pytest.raises(KeyRefused, match="the login was refused"):
        other.current_id("")


def test_pod_logs_in_to_openbao_with_its_service_account(
    bao: OpenBao, connect: Connect, tmp_path: Path
) -> None:
    jwt = tmp_path / "token"
    jwt.write_text(service_account_jwt())
    with TokenReviewer() as reviewer:
        reviewer.jwt = jwt.read_text()
        bao.kubernetes(reviewer, make_pki(tmp_path / "pki").ca)
        provider = connect(bao.url, method="kubernetes", role="broker", jwt_path=jwt)
        assert provider.unwrap(provider.wrap("", PLAIN, CONTEXT), CONTEXT) == PLAIN
        assert reviewer.asked("tokenreviews")
        reviewer.jwt = "another"
        with pytest.raises(KeyRefused, match="the login was refused"):
            connect(bao.url, method="kubernetes", role="broker", jwt_path=jwt).current_id("")


@pytest.mark.nightly
def test_openbao_token_is_renewed_past_its_lease(bao: OpenBao, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TEST_TOKEN", bao.token(ttl="5s"))
    section = {"address": bao.url, "auth": {"token": "env:TEST_TOKEN"}}
    session = VaultSession(VaultConfig.model_validate(section))
    try:
        assert session.get(f"transit/keys/{KEY}")["type"] == "aes256-gcm96"
        time.sleep(6)  # the server's clock is what is tested
        assert session.get(f"transit/keys/{KEY}")["type"] == "aes256-gcm96"
    finally:
        session.close()


# -- what ends -----------------------------------------------------------------------------------------------

HOUR_S = 3600


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "hours", "why"),
    [
        ({"period": "1h"}, None, ""),
        ({"ttl": "2h", "renewable": False}, 2, "it is not renewable"),
        ({"ttl": "1h", "explicit_max_ttl": "5h"}, 5, "it reaches its maximum TTL"),
        ({"period": "1h", "explicit_max_ttl": "900h"}, 900, "it reaches its maximum TTL"),
        ({"ttl": "1h"}, 768, "it reaches its maximum TTL"),
        ({}, 768, "it reaches its maximum TTL"),
    ],
)
def test_openbao_token_ends_where_no_renewal_takes_it_further(bao, connect, options, hours, why):
    token = bao.token(**options)
    lease = bao.client().auth.token.lookup(token)["data"]["creation_ttl"]
    provider = connect(bao.url, token)
    end = provider.login_end()
    assert (end and (round((end.at_ms / 1000 - time.time()) / HOUR_S), end.why)) == (hours and (hours, why))
    assert provider.login_end() == end
    assert bao.client().auth.token.lookup(token)["data"]["ttl"] <= lease


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "hours"),
    [
        ({"ttl": "2h", "renewable": False}, 2),
        ({"ttl": "1h", "explicit_max_ttl": "24h"}, 1),
        ({"ttl": "1h", "explicit_max_ttl": "72h"}, 72),
    ],
)
def test_openbao_token_counts_with_its_life_and_an_agents_with_its_lease(bao, connect, options, hours):
    assert round(connect(bao.url, bao.token(**options)).login_end().lifetime_ms / 1000 / HOUR_S) == hours


@pytest.mark.slow
def test_openbao_logins_that_can_go_on_have_no_end(bao, connect):
    bao.client().auth.token.create_or_update_role("periodic", allowed_policies=["rivven-broker"])
    bao.client().adapter.post("v1/auth/token/roles/periodic", json={"token_period": "1h"})
    for token in (bao.root_token, bao.token(role_name="periodic")):
        assert connect(bao.url, token).login_end() is None


@pytest.mark.slow
@pytest.mark.parametrize("looks_up", [True, False])
def test_revoked_openbao_token_has_ended_until_its_file_has_another(bao, connect, tmp_path, looks_up):
    token = bao.token(period="1h", no_default_policy=not looks_up)
    (tmp_path / "token").write_text(token)
    section = {"address": bao.url, "auth": {"token": f"file:{tmp_path / 'token'}"}}
    with closing(VaultProvider(VaultConfig.model_validate(section))) as provider:
        provider.current_id("")
        if not looks_up:
            with pytest.raises(KeyRefused, match="may not read auth/token/lookup-self"):
                provider.login_end()
        bao.client().auth.token.revoke(token)
        assert provider.login_end().at_ms <= time.time() * 1000
        with pytest.raises(KeyRefused, match="the token has expired" if looks_up else "permission denied"):
            provider.current_id("")
        (tmp_path / "token").write_text(bao.token(period="1h"))
        assert provider.login_end() is None
        assert provider.current_id("")


@pytest.mark.slow
def test_openbao_approle_login_ends_only_once_its_secret_id_is_refused(bao, connect, monkeypatch):
    role_id, secret_id = bao.approle(token_ttl="1h", token_max_ttl="2h")
    monkeypatch.setenv("TEST_SECRET_ID", secret_id)
    provider = connect(bao.url, method="approle", role_id=role_id, secret_id="env:TEST_SECRET_ID")
    assert provider.login_end() is None
    bao.revoke_logins("approle")
    assert provider.login_end() is None
    bao.client().auth.approle.destroy_secret_id("broker", secret_id)
    bao.revoke_logins("approle")
    assert provider.login_end().at_ms <= time.time() * 1000


@pytest.mark.nightly
def test_kms_key_that_awaits_deletion_tells_its_date(moto, monkeypatch):
    monkeypatch.setenv("TEST_KEY_ID", ACCESS_KEY[0])
    monkeypatch.setenv("TEST_SECRET", ACCESS_KEY[1])
    arn = moto.client().create_key()["KeyMetadata"]["Arn"]
    section = {"key_id": arn, "endpoint_url": moto.url}
    section |= {"access_key_id": "env:TEST_KEY_ID", "secret_access_key": "env:TEST_SECRET"}
    with closing(KmsProvider(KmsConfig.model_validate(section))) as provider:
        assert provider.deletion_ms(arn) is None
        moto.client().schedule_key_deletion(KeyId=arn.rpartition("/")[2], PendingWindowInDays=9)
        assert round((provider.deletion_ms(arn) / 1000 - time.time()) / (24 * HOUR_S)) == 9
