"""The provider for Google Cloud KMS against a fake on loopback."""

import json
import ssl
from copy import deepcopy

import google.auth
import pytest
from google.auth.exceptions import DefaultCredentialsError
from google.oauth2.credentials import Credentials

from rivven.cluster.metadata.key_operations import kek_claim_id
from rivven.config.storage import KmsConfig
from rivven_client.payloads import PayloadDamaged, Payloads
from rivven_keys.gcp_kms import GcpKmsProvider
from rivven_keys.propagation_wait import SETTLE_SECONDS
from rivven_keys.provider import KeyGone, KeyRefused, ProviderUnavailable
from tests.conformance.key_providers import CONTEXT, PLAIN, Conformance, Subject
from tests.shipped.gcp_kms import KEY, RING, VERSIONS, FakeCloudKms, failure
from tests.shipped.pki import make_pki
from tests.shipped.relay import Relay
from tests.unit.keys.clock import HandClock

pytestmark = pytest.mark.slow

FIRST, SECOND = f"{KEY}{VERSIONS}/1", f"{KEY}{VERSIONS}/2"


@pytest.fixture
def kms():
    with FakeCloudKms() as server:
        yield server


@pytest.fixture
def connect(kms, tmp_path):
    made = []

    def connect(url=None, clock=None, **fields):
        config = KmsConfig.model_validate(kms.section(tmp_path, url, **fields))
        made.append(GcpKmsProvider(config, clock, earlier_changes=clock is not None))
        return made[-1]

    yield connect
    for provider in made:
        provider.close()


class TestFake(Conformance):
    @pytest.fixture
    def subject(self, kms, connect):
        with Relay(kms.url) as relay:
            provider = connect(relay.url)
            provider.current_id("")
            yield Subject(provider, relay.outage, f"{KEY}{VERSIONS}/77", tuple(kms.tokens), completes=False)


def test_gcp_kms_destruction_is_pending_until_the_service_has_carried_it_out(kms, connect):
    provider = connect()
    wrapped = provider.wrap("", PLAIN, CONTEXT)
    provider.rotate("")
    assert not provider.destroy(FIRST).complete
    kms.versions[FIRST]["state"] = "DISABLED"  # Its owner has restored it.
    assert provider.state(FIRST) == "disabled"
    kms.versions[FIRST]["state"] = "DESTROYED"
    assert provider.destroy(FIRST).complete
    with pytest.raises(KeyGone):
        provider.unwrap(wrapped, CONTEXT)


@pytest.mark.parametrize(
    "damage",
    [
        {"ciphertextCrc32c": "1"},
        {"ciphertext": "!"},
        {"verifiedPlaintextCrc32c": False},
        {"verifiedAdditionalAuthenticatedDataCrc32c": False},
        {"name": SECOND},
    ],
)
def test_damaged_gcp_kms_answer_is_never_stored(kms, connect, damage):
    kms.tamper = lambda answer: answer | damage
    with pytest.raises(ProviderUnavailable, match="damaged"):
        connect().wrap("", PLAIN, CONTEXT)


def test_gcp_kms_unwrap_that_arrives_damaged_is_not_reported_as_a_key_mismatch(kms, connect):
    provider = connect()
    wrapped = provider.wrap("", PLAIN, CONTEXT)
    kms.tamper = lambda answer: answer | {"plaintext": "AAAA"}
    kms.fault(":decrypt", *failure("INVALID_ARGUMENT", "The checksum in field ciphertext_crc32c"), times=2)
    for _ in ("request", "answer"):
        with pytest.raises(ProviderUnavailable, match="damaged"):
            provider.unwrap(wrapped, CONTEXT)


def test_stale_gcp_kms_replica_does_not_bring_an_old_key_version_back(kms, connect):
    provider, old = connect(), deepcopy(kms.versions[FIRST])
    kms.stale = {KEY: (200, {"primary": old}), FIRST: (200, old)}
    kms.fault(":updatePrimaryVersion", *failure("NOT_FOUND"), times=1)
    assert provider.rotate("") == provider.wrap("", PLAIN, CONTEXT).key_id == SECOND
    assert provider.destroy(FIRST) == provider.destroy(FIRST)
    assert provider.state(FIRST) == "pending-destruction"


def test_gcp_kms_not_found_is_no_proof_of_destruction_right_after_start_or_from_a_proxy(kms, connect):
    clock = HandClock()
    provider = connect(clock=clock)
    with pytest.raises(ProviderUnavailable, match="not known everywhere"):
        provider.destroy(SECOND)
    clock.seconds += SETTLE_SECONDS
    with pytest.raises(KeyGone):
        provider.destroy(SECOND)
    kms.fault(SECOND, 404, b"<html>")
    with pytest.raises(ProviderUnavailable, match="not in the format of Cloud KMS"):
        provider.destroy(SECOND)
    kms.primary.clear(), kms.versions.clear()
    with pytest.raises(KeyRefused):
        provider.destroy(FIRST)


def test_deleted_gcp_kms_version_counts_as_destroyed_only_where_the_service_shows_other_keys(kms, connect):
    connect().rotate("")
    provider = connect()
    del kms.versions[FIRST]
    for deleted in (FIRST, f"{KEY}-deleted{VERSIONS}/1"):
        assert provider.destroy(deleted).complete and provider.state(deleted) == "destroyed"
    elsewhere = f"projects/another/{FIRST.split('/', 2)[2]}"
    for ask in (provider.destroy, provider.state):
        with pytest.raises(KeyGone):
            ask(elsewhere)


def test_interrupted_gcp_kms_rotation_continues_with_its_key_version(kms, connect):
    provider = connect()
    kms.fault(":updatePrimaryVersion", close=True, times=2)
    with pytest.raises(ProviderUnavailable):
        provider.rotate("")
    assert provider.current_id("") == FIRST
    assert provider.rotate("") == SECOND and len(kms.versions) == 2


@pytest.mark.parametrize("path", ["/token", KEY])
def test_gcp_kms_timeout_is_reported_as_an_outage(kms, connect, path):
    kms.fault(path, hold=True)
    with pytest.raises(ProviderUnavailable):
        connect(timeout_secs=0.2).current_id("")


@pytest.mark.parametrize(
    ("path", "answer", "kind"),
    [
        (KEY, failure("PERMISSION_DENIED", "quoted"), KeyRefused),
        (KEY, failure("RESOURCE_EXHAUSTED", "quoted"), ProviderUnavailable),
        (KEY, (200, b"quoted"), ProviderUnavailable),
        ("/token", (400, {"error": "invalid_grant", "error_description": "quoted"}), KeyRefused),
    ],
)
def test_gcp_kms_errors_are_classified_without_repeating_the_services_message(
    kms, connect, path, answer, kind
):
    kms.fault(path, *answer)
    with pytest.raises(kind) as caught:
        connect().current_id("")
    assert "quoted" not in str(caught.value)


def test_gcp_kms_access_token_is_reused_until_it_is_revoked(kms, connect):
    provider = connect()
    wrapped = provider.wrap("", PLAIN, CONTEXT)
    kms.tokens.clear()
    assert provider.unwrap(wrapped, CONTEXT) == PLAIN
    assert len(kms.asked("/token")) == 2


def test_gcp_kms_uses_default_credentials_without_a_key_file(kms, connect, monkeypatch):
    class Ambient(Credentials):
        def refresh(self, _request):
            self.token = "of-the-machine"

    def none(_scopes):
        raise DefaultCredentialsError

    monkeypatch.setattr(google.auth, "default", none)  # The real search would ask a metadata service.
    provider = connect(credentials=None)
    with pytest.raises(ProviderUnavailable, match=r"set kms\.credentials"):
        provider.current_id("")
    monkeypatch.setattr(google.auth, "default", lambda _scopes: (Ambient(None), "acme"))
    kms.tokens.append("of-the-machine")
    assert provider.current_id("") == FIRST


@pytest.mark.parametrize("text", ["secret", "[]", json.dumps({"token_uri": "ftp://127.0.0.1"})])
def test_gcp_kms_refuses_a_file_that_is_not_a_service_account_key(kms, connect, tmp_path, text):
    provider = connect()
    (tmp_path / "account.json").write_text(text)
    with pytest.raises(KeyRefused, match="not the JSON key"):
        provider.current_id("")
    assert not kms.requests


def test_gcp_kms_provider_verifies_the_tls_certificate(kms, connect, tmp_path):
    pki = make_pki(tmp_path / "pki")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pki.certificate, pki.key)
    kms.speak_tls(context)
    url = kms.url.replace("http:", "https:")
    with pytest.raises(ProviderUnavailable):
        connect(url).current_id("")
    assert not kms.requests
    assert connect(url, ca_path=pki.ca).current_id("") == FIRST


def test_gcp_kms_key_name_cannot_address_another_url_path(kms, connect):
    for name in ("../../x", f"{FIRST}:destroy", "a?b", f"{KEY}\n"):
        with pytest.raises(KeyRefused, match="not the name"):
            connect().current_id(name)
    assert not kms.requests


def test_all_versions_of_a_gcp_kms_key_count_as_one_key_when_nodes_register_their_keks():
    assert kek_claim_id("kms", FIRST) == kek_claim_id("kms", SECOND) == KEY


def test_gcp_kms_payloads_decrypt_after_rotation_but_not_with_a_foreign_key(kms, connect):
    kms.make(f"{RING}/cryptoKeys/other")
    with Payloads(connect()) as ours, Payloads(connect(), key="other") as theirs:
        sealed, foreign = ours.seal("t", b"x"), theirs.seal("t", b"x")
    kms.rotate()
    with Payloads(connect()) as reader:
        assert reader.open("t", *sealed) == b"x"
        with pytest.raises(PayloadDamaged, match="is not a trusted key"):
            reader.open("t", *foreign)


def reads(kms):
    return sum(request.method == "GET" for request in kms.requests)


def test_gcp_kms_provider_follows_automatic_rotation_without_reading_the_key_on_each_wrap(kms, connect):
    provider = connect()
    assert {provider.wrap("", PLAIN, CONTEXT).key_id for _ in range(5)} == {FIRST}
    kms.rotate()
    wrapped = [provider.wrap("", PLAIN, CONTEXT) for _ in range(5)]
    assert {(each.key_id, provider.unwrap(each, CONTEXT)) for each in wrapped} == {(SECOND, PLAIN)}
    assert reads(kms) == 2


def test_many_new_topics_share_one_check_of_their_gcp_kms_key(kms, connect):
    provider = connect(clock=(clock := HandClock()))
    assert {provider.current_id("") for _ in range(400)} == {FIRST} and reads(kms) <= 30
    kms.rotate()
    clock.seconds += 10
    assert provider.current_id("") == SECOND


def test_gcp_kms_wraps_with_the_rotated_key_version_although_the_service_still_reports_the_old_one(
    kms, connect
):
    provider = connect(clock=(clock := HandClock()))
    provider.rotate("")
    kms.primary[KEY] = FIRST
    clock.seconds += 6 * 3600
    assert provider.wrap("", PLAIN, CONTEXT).key_id == provider.current_id("") == SECOND
    kms.versions[SECOND]["state"] = "DISABLED"
    assert provider.wrap("", PLAIN, CONTEXT).key_id == FIRST


def test_producer_with_encrypt_only_gcp_kms_permission_can_seal_payloads(kms, connect):
    kms.fault(":decrypt", *failure("PERMISSION_DENIED"), times=1)
    with Payloads(connect()) as producer, Payloads(connect()) as consumer:
        assert consumer.open("t", *producer.seal("t", b"x")) == b"x"
    assert not kms.faults
