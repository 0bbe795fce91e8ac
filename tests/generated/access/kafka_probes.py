"""A probe for each Kafka API, from the requests and the permissions that the conformance tests list."""

from __future__ import annotations

from functools import partial

from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import APIS, TELEMETRY_APIS
from rivven.protocol.api import ApiKey as K
from tests.conformance.answers import Names, error_codes
from tests.conformance.calls import CALLS
from tests.conformance.checks import AUTHORIZATION_CODES, CHECKS, OPEN
from tests.features.tenants.isolation.kafka import OPERATORS_APIS
from tests.generated.access.probes import Probe, on_cluster_or

WITHOUT_PERMISSION = {
    *OPEN,
    *TELEMETRY_APIS,
    *(K.SASL_HANDSHAKE, K.SASL_AUTHENTICATE),
    *(K.RENEW_DELEGATION_TOKEN, K.EXPIRE_DELEGATION_TOKEN),  # The token itself names who may.
}

_NEEDS = {
    K.CREATE_TOPICS: on_cluster_or("create", "topic:{name}-old"),
    K.DELETE_TOPICS: on_cluster_or("delete", "topic:{name}-old"),
    K.LIST_GROUPS: on_cluster_or("describe", "group:{name}"),
    K.OFFSET_FOR_LEADER_EPOCH: on_cluster_or("describe", "topic:{name}", "cluster-action"),
    K.INIT_PRODUCER_ID: "write transactional-id:{name}",
    K.CREATE_DELEGATION_TOKEN: "no-token & create-tokens user:{name}",
    K.DESCRIBE_DELEGATION_TOKEN: "describe-tokens user:{name} | describe delegation-token:{name}",
}
"""Where `CHECKS` is about another request, or leaves denials out."""

_OF_THE_WHOLE_TENANT = {
    *(K.DESCRIBE_USER_SCRAM_CREDENTIALS, K.ALTER_USER_SCRAM_CREDENTIALS),
    *(K.CREATE_DELEGATION_TOKEN, K.DESCRIBE_DELEGATION_TOKEN),
}

_LISTED = {
    K.LIST_GROUPS: lambda answer: [group.group_id for group in answer.groups],
    K.LIST_TRANSACTIONS: lambda answer: [state.transactional_id for state in answer.transaction_states],
    K.DESCRIBE_DELEGATION_TOKEN: lambda answer: [token.principal_name for token in answer.tokens],
}

_REFUSALS = {*AUTHORIZATION_CODES, ErrorCode.UNKNOWN_TOPIC_ID, ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED}


def _needs(key):
    def right(kind, operation):
        resource = "cluster" if kind.name == "CLUSTER" else f"{kind.name}:{{name}}"
        return f"{operation.name} {resource}".lower().replace("_", "-")

    alternatives, _codes = CHECKS[key]
    return " | ".join(" & ".join(right(*grant) for grant in grants) for grants in alternatives)


def _request(key, version, ids):
    name = topic = group = ids["name"]
    if key is K.INIT_PRODUCER_ID:
        return m.InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=60_000)
    if key is K.CREATE_DELEGATION_TOKEN:
        return m.CreateDelegationTokenRequest(owner_principal_type="User", owner_principal_name=name)
    if key is K.CREATE_TOPICS:
        new = m.CreateTopicsRequest.CreatableTopic(name=f"{name}-old", num_partitions=1, replication_factor=1)
        return m.CreateTopicsRequest(topics=[new], timeout_ms=60_000, validate_only=True)
    if key is K.DELETE_TOPICS:
        topic = f"{name}-old"
    # Rules name groups by prefix, so these have the rights of the group that must stay as it is.
    if key in (K.SHARE_FETCH, K.SHARE_ACKNOWLEDGE):
        group = f"{name}-queue"
    elif key is K.DELETE_GROUPS or "SHARE" in key.name:
        group = f"{name}-{key.value}"
    request = CALLS[key].request(version, Names(topic, ids["topic_id"], group, name, member="stranger"))
    if key is K.OFFSET_DELETE:
        request.topics[0].partitions[0].partition_index = 1
    return request


def _send(key, session, ids, random):
    # Older versions name no owner.
    oldest = 3 if key is K.CREATE_DELEGATION_TOKEN else APIS[key].decodable_from
    version = random.randint(oldest, APIS[key].max)
    if key is K.SHARE_ACKNOWLEDGE:  # It needs a share session.
        session.kafka.call(K.SHARE_FETCH, version, _request(K.SHARE_FETCH, version, ids))
    answer = session.kafka.call(key, version, _request(key, version, ids))
    if key in _LISTED:
        allowed = ids["name"] in _LISTED[key](answer)
    elif key is K.DESCRIBE_LOG_DIRS:
        allowed = bool(answer.results)
    else:
        allowed = _REFUSALS.isdisjoint(error_codes(answer))
    return allowed, (version, answer)


def kafka_probes():
    return [
        Probe(
            key.name,
            _NEEDS.get(key) or _needs(key),
            partial(_send, key),
            in_tenant=key not in OPERATORS_APIS and key not in _OF_THE_WHOLE_TENANT,
        )
        for key in CALLS
        if key not in WITHOUT_PERMISSION
    ]
