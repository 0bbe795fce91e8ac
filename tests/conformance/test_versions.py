"""Every API of the table over a socket, at every version it lists, with an answer that makes sense."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator

import pytest

from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import API_RANGES, APIS, TELEMETRY_APIS, ApiKey
from rivven.protocol.codec import parse_response
from tests.conformance.answers import Names
from tests.conformance.calls import CALLS, VALUE
from tests.conformance.client import Client, fresh
from tests.conformance.sharing import prepared
from tests.conformance.transactional import (
    Transactional,
)
from tests.conformance.wire import Closed, Refused, Wire
from tests.shipped.connection import Account, Connection

SETTINGS = {"connection.failed.authentication.delay.ms": 0}
MEMBER_APIS = {ApiKey.SYNC_GROUP, ApiKey.HEARTBEAT, ApiKey.LEAVE_GROUP}
SASL_APIS = {ApiKey.SASL_HANDSHAKE, ApiKey.SASL_AUTHENTICATE}
HARMLESS_APIS = {
    ApiKey.API_VERSIONS,
    ApiKey.CREATE_TOPICS,
    ApiKey.FETCH,
    ApiKey.FIND_COORDINATOR,
    ApiKey.INIT_PRODUCER_ID,
    ApiKey.JOIN_GROUP,
    ApiKey.METADATA,
    ApiKey.OFFSET_FETCH,
    ApiKey.OFFSET_FOR_LEADER_EPOCH,
}

EVERY_VERSION = [
    (key, version)
    for key, api in APIS.items()
    if key not in SASL_APIS | TELEMETRY_APIS
    for version in range(api.decodable_from, api.max + 1)
]


def leaves_names_alone(key: ApiKey) -> bool:
    """Whether the case of this API changes nothing that another case looks at."""
    if "SHARE" in key.name or "TRANSACTIONS" in key.name or key is ApiKey.DESCRIBE_ACLS:
        return False
    return key.name.startswith(("DESCRIBE_", "LIST_")) or key in MEMBER_APIS | HARMLESS_APIS


@pytest.fixture(scope="module")
def admin(plain: Connection) -> Iterator[Client]:
    with Client(plain) as client:
        yield client


@pytest.fixture(scope="module")
def names(admin: Client) -> Names:
    return new_names(admin)


def new_names(admin: Client) -> Names:
    """A topic with one record, a group that committed offset 1, a user."""
    topic, group = admin.create_topic(), fresh("g")
    admin.produced(topic, VALUE)
    assert admin.commit(group, topic, 1, "note") == 0
    return Names(topic, admin.topic_id(topic), group, admin.create_user().user)


def joined(client: Client, names: Names, *, synced: bool) -> Names:
    """A fresh group with one member."""
    names = dataclasses.replace(names, group=fresh("g"))
    join = CALLS[ApiKey.JOIN_GROUP].request(3, names)
    answer = client.call(ApiKey.JOIN_GROUP, 3, join)
    assert answer.error_code == 0
    names = dataclasses.replace(names, member=answer.member_id, generation=answer.generation_id)
    if synced:
        sync = CALLS[ApiKey.SYNC_GROUP].request(3, names)
        assert client.call(ApiKey.SYNC_GROUP, 3, sync).error_code == 0
    return names


def test_version_tests_have_a_case_for_every_offered_api() -> None:
    assert set(CALLS) == set(APIS) - SASL_APIS - TELEMETRY_APIS


@pytest.mark.medium
@pytest.mark.parametrize(("key", "version"), EVERY_VERSION, ids=lambda item: getattr(item, "name", str(item)))
def test_each_api_version_answers_as_expected(admin: Client, names: Names, key: ApiKey, version: int) -> None:
    case = CALLS[key]
    if not leaves_names_alone(key):
        names = new_names(admin)
    if key in MEMBER_APIS:
        names = joined(admin, names, synced=key is not ApiKey.SYNC_GROUP)
    elif key is ApiKey.JOIN_GROUP:
        names = dataclasses.replace(names, group=fresh("g"))
        if version >= 4:
            required = admin.call(key, version, case.request(version, names))
            assert required.error_code == ErrorCode.MEMBER_ID_REQUIRED
            names = dataclasses.replace(names, member=required.member_id)
    elif key in (ApiKey.CONSUMER_GROUP_DESCRIBE, ApiKey.STREAMS_GROUP_DESCRIBE):
        heartbeat = ApiKey[key.name.replace("DESCRIBE", "HEARTBEAT")]
        join = CALLS[heartbeat].request(1, names)
        admin.call(heartbeat, 1, join)
        names = dataclasses.replace(names, group=join.group_id)
    elif "SHARE" in key.name:
        names = prepared(admin, names, key)
    elif "TXN" in key.name or "TRANSACTIONS" in key.name:
        producer = Transactional(admin, names.group)
        assert producer.init() == producer.send(names.topic, VALUE) == producer.add_offsets(names.group) == 0
        names = dataclasses.replace(names, producer=(producer.id, producer.epoch))
    elif key in (ApiKey.DESCRIBE_ACLS, ApiKey.DELETE_ACLS):
        admin.call(ApiKey.CREATE_ACLS, 3, CALLS[ApiKey.CREATE_ACLS].request(3, names))
    elif key in (ApiKey.RENEW_DELEGATION_TOKEN, ApiKey.EXPIRE_DELEGATION_TOKEN):
        create = CALLS[ApiKey.CREATE_DELEGATION_TOKEN].request(3, names)
        names = dataclasses.replace(names, token=admin.call(ApiKey.CREATE_DELEGATION_TOKEN, 3, create).hmac)
    answer = admin.call(key, version, case.request(version, names))
    case.check(answer, version, names)


@pytest.mark.parametrize("version", [0, 1, 4, 9, 10, 13])
def test_metadata_returns_all_topics_for_null_and_none_for_an_empty_list(
    admin: Client, names: Names, version: int
) -> None:
    everything = m.MetadataRequest(topics=[] if version == 0 else None)
    assert names.topic in {topic.name for topic in admin.call(ApiKey.METADATA, version, everything).topics}
    if version > 0:
        assert admin.call(ApiKey.METADATA, version, m.MetadataRequest(topics=[])).topics == []


@pytest.mark.parametrize("version", [12, 13])
@pytest.mark.parametrize("name", [None, ""])
def test_metadata_finds_a_topic_by_its_id(
    admin: Client, names: Names, version: int, name: str | None
) -> None:
    asked = m.MetadataRequest.MetadataRequestTopic(name=name, topic_id=names.topic_id)
    (topic,) = admin.call(ApiKey.METADATA, version, m.MetadataRequest(topics=[asked])).topics
    assert (topic.error_code, topic.name) == (0, names.topic)


@pytest.mark.parametrize("version", [10, 11])
def test_metadata_request_by_topic_id_without_a_name_needs_version_12(
    admin: Client, names: Names, version: int
) -> None:
    asked = m.MetadataRequest.MetadataRequestTopic(name=None, topic_id=names.topic_id)
    (topic,) = admin.call(ApiKey.METADATA, version, m.MetadataRequest(topics=[asked])).topics
    assert (topic.error_code, topic.name) == (ErrorCode.INVALID_REQUEST, "")


def test_delete_topics_accepts_a_topic_id(admin: Client) -> None:
    names = new_names(admin)
    state = m.DeleteTopicsRequest.DeleteTopicState(topic_id=names.topic_id)
    request = m.DeleteTopicsRequest(topics=[state], timeout_ms=10_000)
    (result,) = admin.call(ApiKey.DELETE_TOPICS, 6, request).responses
    assert (result.error_code, result.topic_id) == (0, names.topic_id)
    assert admin.describe_topic(names.topic).error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


# -- what is listed and not served ---------------------------------------------------------------------------


@pytest.mark.parametrize("version", [0, 1, 2])
def test_old_produce_versions_are_advertised_but_close_the_connection(
    plain: Connection, version: int
) -> None:
    """Listed so that old librdkafka compresses (KAFKA-18659); a request of it ends the connection."""
    assert API_RANGES[ApiKey.PRODUCE][0] == 0
    with Client(plain) as client:
        client.send_raw(_header(ApiKey.PRODUCE, version) + bytes(30))
        assert client.is_closed()


@pytest.mark.parametrize(
    ("key", "version"),
    [(key, api.max + 1) for key, api in APIS.items() if key is not ApiKey.API_VERSIONS]
    + [(key, 0) for key in sorted(TELEMETRY_APIS)]  # This broker has no collector.
    + [(key, api.min - 1) for key, api in APIS.items() if api.min > 0]
    + [(4, 0), (99, 0), (-1, 0), (ApiKey.METADATA, -1), (ApiKey.API_VERSIONS, -1), (52, 0)],
)
def test_unknown_api_key_or_version_closes_the_connection(plain: Connection, key: int, version: int) -> None:
    with Client(plain) as client:
        client.send_raw(_header(key, version) + bytes(30))
        assert client.is_closed()


def _header(key: int, version: int) -> bytes:
    """Size and header v1 of a request whose body is 30 bytes."""
    head = key.to_bytes(2, "big", signed=True) + version.to_bytes(2, "big", signed=True)
    head += (77).to_bytes(4, "big") + b"\xff\xff"
    return (len(head) + 30).to_bytes(4, "big") + head


# -- ApiVersions ---------------------------------------------------------------------------------------------


@pytest.fixture
def stranger(plain: Connection) -> Iterator[Client]:
    """Connected, not authenticated."""
    with Client(plain, login=False) as client:
        yield client


@pytest.mark.parametrize("version", [6, 9, 32767])
def test_too_new_api_versions_request_is_answered_in_version_0(
    stranger: Client, plain: Connection, version: int
) -> None:
    stranger.send_raw(_header(ApiKey.API_VERSIONS, version)[:-2] + b"\xff" * 32)
    data = stranger.receive_frame()
    assert int.from_bytes(data[:4], "big") == 77
    answer = parse_response(ApiKey.API_VERSIONS, 0, data, 4)
    assert answer.error_code == ErrorCode.UNSUPPORTED_VERSION
    assert [(key.api_key, key.min_version, key.max_version) for key in answer.api_keys] == [
        (ApiKey.API_VERSIONS, *API_RANGES[ApiKey.API_VERSIONS])
    ]
    # The same connection goes on: the client asks again in a version both know, then logs in.
    case = CALLS[ApiKey.API_VERSIONS]
    assert stranger.call(ApiKey.API_VERSIONS, 4, case.request(4, None)).error_code == 0  # type: ignore[arg-type]
    assert plain.account is not None
    stranger.login(plain.account)


def test_api_versions_with_another_cluster_or_node_id_returns_rebootstrap_required(
    admin: Client, stranger: Client
) -> None:
    own = admin.metadata().cluster_id
    for cluster_id, node_id, code in (
        (own, 2, ErrorCode.REBOOTSTRAP_REQUIRED),
        ("other", 1, ErrorCode.REBOOTSTRAP_REQUIRED),
        (own, -1, ErrorCode.INVALID_REQUEST),
        (None, 1, ErrorCode.INVALID_REQUEST),
        (own, 1, ErrorCode.NONE),
    ):
        request = m.ApiVersionsRequest(
            client_software_name="a", client_software_version="1", cluster_id=cluster_id, node_id=node_id
        )
        assert stranger.call(ApiKey.API_VERSIONS, 5, request).error_code == code


def test_invalid_client_software_name_is_refused_but_the_connection_stays_open(stranger: Client) -> None:
    request = m.ApiVersionsRequest(client_software_name="no spaces", client_software_version="1")
    assert stranger.call(ApiKey.API_VERSIONS, 3, request).error_code == ErrorCode.INVALID_REQUEST
    assert stranger.call(ApiKey.API_VERSIONS, 0, m.ApiVersionsRequest()).error_code == 0


# -- SASL ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("mechanism", ["SCRAM-SHA-256", "SCRAM-SHA-512"])
@pytest.mark.parametrize("version", [0, 1, 2])
def test_every_sasl_authenticate_version_logs_in(
    stranger: Client, plain: Connection, version: int, mechanism: str
) -> None:
    assert plain.account is not None
    stranger.login(plain.account, mechanism, version=version)
    assert stranger.session_lifetime_ms == 0, "a password has no end"
    assert stranger.metadata().brokers


@pytest.mark.parametrize("mechanism", ["SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_raw_sasl_tokens_log_in_after_a_version_0_handshake(
    stranger: Client, plain: Connection, mechanism: str
) -> None:
    assert plain.account is not None
    stranger.login(plain.account, mechanism, handshake=0)
    assert stranger.metadata().brokers


def test_both_sasl_handshake_versions_log_in_over_tls(broker, names: Names) -> None:
    for handshake in (0, 1):
        connection = broker.connection("sasl_ssl")
        with Client(connection, login=False) as client:
            client.login(connection.account, handshake=handshake)
            assert client.values(names.topic) == [VALUE]


@pytest.mark.parametrize("name", ["admin", "nobody-of-that-name"])
@pytest.mark.parametrize("handshake", [0, 1])
def test_wrong_password_gives_no_detail_and_closes_the_connection(
    stranger: Client, name: str, handshake: int
) -> None:
    if handshake == 0:
        with pytest.raises(Closed):
            stranger.login(Account(name, "wrong"), handshake=0)
        return
    with pytest.raises(Refused) as refused:
        stranger.login(Account(name, "wrong"))
    assert refused.value.code == ErrorCode.SASL_AUTHENTICATION_FAILED
    assert refused.value.text is not None
    assert name not in refused.value.text
    assert "invalid credentials" in refused.value.text
    assert stranger.is_closed()


def test_unknown_sasl_mechanism_gets_the_supported_list_and_closes_the_connection(stranger: Client) -> None:
    answer = stranger.call(ApiKey.SASL_HANDSHAKE, 1, m.SaslHandshakeRequest(mechanism="PLAIN"))
    assert answer.error_code == ErrorCode.UNSUPPORTED_SASL_MECHANISM
    assert answer.mechanisms == ["SCRAM-SHA-256", "SCRAM-SHA-512"]
    assert stranger.is_closed()


def test_sasl_token_before_a_handshake_closes_the_connection(stranger: Client) -> None:
    stranger.send(ApiKey.SASL_AUTHENTICATE, 2, m.SaslAuthenticateRequest(auth_bytes=b"n,,n=a,r=b"))
    assert stranger.is_closed()


def test_garbage_sasl_token_is_refused_like_a_wrong_password(stranger: Client) -> None:
    stranger.call(ApiKey.SASL_HANDSHAKE, 1, m.SaslHandshakeRequest(mechanism="SCRAM-SHA-256"))
    with pytest.raises(Refused) as refused:
        stranger.token(b"\x00\xff garbage")
    assert refused.value.code == ErrorCode.SASL_AUTHENTICATION_FAILED
    assert stranger.is_closed()


def test_sasl_token_without_a_handshake_is_refused_but_keeps_the_live_session(plain: Connection) -> None:
    with Client(plain) as client:
        token = client.call(ApiKey.SASL_AUTHENTICATE, 2, m.SaslAuthenticateRequest(auth_bytes=b"n,,n=a,r=b"))
        assert token.error_code == ErrorCode.ILLEGAL_SASL_STATE
        assert client.metadata().brokers


def test_wire_test_client_rejects_a_response_with_the_wrong_correlation_id(admin: Client) -> None:
    first = admin.send(ApiKey.METADATA, 12, m.MetadataRequest(topics=[]))
    with pytest.raises(AssertionError, match="instead of"):
        Wire.receive(admin, ApiKey.METADATA, 12, first + 1)
