"""The only door: authentication before anything, rules before handlers, one answer for what goes wrong."""

import logging

import pytest

from rivven.api.api_table import Row, Table
from rivven.api.authorization_gate import Gate, NotAuthenticated
from rivven.api.dispatch import Dispatch, KafkaRequest
from rivven.api.permissions import DESCRIBE_TOPIC, Open, Reach, Require, Split
from rivven.clock import SystemClock
from rivven.errors import ErrorCode, UnknownTopicOrPartition
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.protocol.codec import (
    parse_response,
    parse_response_header,
)
from rivven.protocol.exceptions import ProtocolError, UnsupportedApi
from rivven.testing.authorizers import AllowAll, DenyAll
from rivven.types import Operation, ResourceType
from tests.unit.api.dispatching import Observer, frame, raw_token, session
from tests.unit.rights.chains import new_chain

_Deleted = m.DeleteRecordsResponse.DeleteRecordsTopicResult


class OnlyTopic:
    """Allows everything on one topic and nothing else."""

    def __init__(self, name: str) -> None:
        self._name = name

    def authorize(self, subject, actions):
        allow, deny = AllowAll(), DenyAll()
        return [
            (allow if action.resource_name == self._name else deny).authorize(subject, [action])[0]
            for action in actions
        ]

    def authorize_any(self, subject, operation, resource_type):
        return DenyAll().authorize_any(subject, operation, resource_type)


def dispatch(row: Row, authorizer=None) -> tuple[Dispatch, Observer]:
    observer = Observer()
    made = Dispatch(
        Table([row]),
        Gate(new_chain({"test": authorizer or AllowAll()})),
        SystemClock(),
        observer,
        raw_token,
    )
    return made, observer


def decode(api: ApiKey, version: int, buffers):
    data = b"".join(buffers)
    assert int.from_bytes(data[:4], "big") == len(data) - 4
    correlation, position = parse_response_header(api, version, data[4:])
    return correlation, parse_response(api, version, data[4:], position)


def delete_records_row(handler) -> Row:
    def deny(response, item, version, code):
        response.topics.append(_Deleted(name=item.name, partitions=[]))
        response.throttle_time_ms = int(code)

    return Row(
        m.DeleteRecordsRequest,
        Reach.DATA,
        (Split(Operation.DELETE, ResourceType.TOPIC, deny=deny),),
        handler,
    )


def heartbeat_row(handler) -> Row:
    def denied(request, version, code):
        return m.HeartbeatResponse(error_code=code)

    rule = Require(Operation.READ, ResourceType.GROUP, denied=denied)
    return Row(m.HeartbeatRequest, Reach.DATA, (rule,), handler)


async def never(context, request):
    raise AssertionError("the handler must not run")


async def test_a_request_without_an_identity_closes_the_connection() -> None:
    made, _ = dispatch(heartbeat_row(never))
    with pytest.raises(NotAuthenticated):
        made.accept(session(None), frame(ApiKey.HEARTBEAT, 4, m.HeartbeatRequest(group_id="g")))


async def test_an_expired_session_closes_at_the_next_request() -> None:
    made, _ = dispatch(heartbeat_row(never))
    expired = session()
    expired.expires_at_ms = 1
    with pytest.raises(NotAuthenticated, match="expired"):
        made.accept(expired, frame(ApiKey.HEARTBEAT, 4, m.HeartbeatRequest(group_id="g")))


@pytest.mark.parametrize(("api", "version"), [(ApiKey.METADATA, 9), (99, 0), (ApiKey.HEARTBEAT, 5)])
async def test_unknown_api_keys_and_versions_close_the_connection(api: int, version: int) -> None:
    made, _ = dispatch(heartbeat_row(never))
    data = memoryview(bytearray(api.to_bytes(2, "big") + version.to_bytes(2, "big") + bytes(20)))
    with pytest.raises(UnsupportedApi):
        made.accept(session(), data)


async def test_malformed_request_body_closes_the_connection() -> None:
    made, _ = dispatch(heartbeat_row(never))
    whole = frame(ApiKey.HEARTBEAT, 4, m.HeartbeatRequest(group_id="group"))
    with pytest.raises(ProtocolError):
        made.accept(session(), whole[:-3])


async def test_api_versions_request_of_a_too_new_version_is_answered_in_version_0() -> None:
    async def versions(context, request):
        return m.ApiVersionsResponse()

    row = Row(
        m.ApiVersionsRequest, Reach.OPEN, (Open(),), versions, failed=lambda *a: m.ApiVersionsResponse()
    )
    made, _ = dispatch(row)
    header = ApiKey.API_VERSIONS.to_bytes(2, "big") + (99).to_bytes(2, "big") + (5).to_bytes(4, "big")
    answer = made.accept(session(None), memoryview(bytearray(header + b"\xff" * 30)))
    assert not isinstance(answer, KafkaRequest)
    correlation, response = decode(ApiKey.API_VERSIONS, 0, answer)
    assert correlation == 5
    assert response.error_code == ErrorCode.UNSUPPORTED_VERSION
    assert [(key.api_key, key.min_version) for key in response.api_keys] == [(18, 0)]


async def test_request_denied_as_a_whole_never_reaches_its_handler() -> None:
    made, observer = dispatch(heartbeat_row(never), DenyAll())
    call = made.accept(session(), frame(ApiKey.HEARTBEAT, 4, m.HeartbeatRequest(group_id="g")))
    _, response = decode(ApiKey.HEARTBEAT, 4, made.encode(call, await made.perform(call)))
    assert response.error_code == ErrorCode.GROUP_AUTHORIZATION_FAILED
    assert observer.denials == [ApiKey.HEARTBEAT]


async def test_denied_items_bypass_the_handler_and_are_added_to_the_response() -> None:
    seen: list[str] = []

    async def handler(context, request):
        seen.extend(topic.name for topic in request.topics)
        return m.DeleteRecordsResponse(topics=[_Deleted(name=name, partitions=[]) for name in seen])

    made, observer = dispatch(delete_records_row(handler), OnlyTopic("mine"))
    topic = m.DeleteRecordsRequest.DeleteRecordsTopic
    request = m.DeleteRecordsRequest(topics=[topic(name="theirs"), topic(name="mine")])
    call = made.accept(session(), frame(ApiKey.DELETE_RECORDS, 2, request))
    _, response = decode(ApiKey.DELETE_RECORDS, 2, made.encode(call, await made.perform(call)))
    assert seen == ["mine"]
    assert [topic.name for topic in response.topics] == ["mine", "theirs"]
    assert response.throttle_time_ms == ErrorCode.TOPIC_AUTHORIZATION_FAILED
    assert observer.denials == [ApiKey.DELETE_RECORDS]


async def test_known_handler_failure_becomes_the_apis_error_response() -> None:
    async def handler(context, request):
        raise UnknownTopicOrPartition("no")

    made, observer = dispatch(heartbeat_row(handler))
    call = made.accept(session(), frame(ApiKey.HEARTBEAT, 4, m.HeartbeatRequest(group_id="g")))
    assert (await made.perform(call)).error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert not observer.failures


async def test_unexpected_handler_error_is_logged_once_and_answered_without_detail(caplog) -> None:
    async def handler(context, request):
        raise RuntimeError("secret detail")

    made, observer = dispatch(heartbeat_row(handler))
    call = made.accept(session(), frame(ApiKey.HEARTBEAT, 4, m.HeartbeatRequest(group_id="g")))
    with caplog.at_level(logging.ERROR):
        response = await made.perform(call)
    assert response == m.HeartbeatResponse(error_code=ErrorCode.UNKNOWN_SERVER_ERROR)
    assert b"secret" not in b"".join(made.encode(call, response))
    assert observer.failures == [ApiKey.HEARTBEAT]
    assert "unexpected error in HEARTBEAT" in caplog.text


async def test_listing_handler_that_checks_no_permission_fails_instead_of_leaking_data(caplog) -> None:
    async def careless(context, request):
        return m.MetadataResponse(cluster_id="leak")

    def failed(request, version, code):
        return m.MetadataResponse(error_code=code)

    made, _ = dispatch(Row(m.MetadataRequest, Reach.DATA, (DESCRIBE_TOPIC,), careless, failed=failed))
    call = made.accept(session(), frame(ApiKey.METADATA, 13, m.MetadataRequest(topics=None)))
    with caplog.at_level(logging.ERROR):
        response = await made.perform(call)
    assert response.cluster_id is None
    assert response.error_code == ErrorCode.UNKNOWN_SERVER_ERROR
