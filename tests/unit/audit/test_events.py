"""Events as lines: the document's fields, bounded texts, words that can be read back."""

import json

import pytest

from rivven.audit.events import (
    CHANGES,
    EVENT_TYPES,
    LINE_BYTES_MAX,
    TEXT_CHARS_MAX,
    AuditEvent,
    action_word,
    encode,
    operation_of,
    resource_text,
)
from rivven.config.audit import EVENT_NAMES
from rivven.rights.operations import VALID_OPERATIONS
from rivven.types import CLUSTER_NAME, ResourceType

AT = 1_769_337_000_123  # 2026-01-25T10:30:00.123Z


def test_audit_event_encodes_like_the_example_in_the_security_document() -> None:
    event = AuditEvent(
        "authorization",
        "produce",
        "topic:orders",
        "allowed",
        "user:producer-app",
        client_ip="10.0.1.50",
        request_id="req-abc123",
    )
    fields = json.loads(encode(event, AT, 7, "ab"))
    assert fields == {
        "timestamp": "2026-01-25T10:30:00.123Z",
        "event_type": "authorization",
        "principal": "user:producer-app",
        "action": "produce",
        "resource": "topic:orders",
        "result": "allowed",
        "client_ip": "10.0.1.50",
        "request_id": "req-abc123",
        "reason": None,
        "listener": None,
        "mechanism": None,
        "tenant": None,
        "sequence": 7,
        "previous": "ab",
    }


def test_audit_event_is_one_ascii_line_whatever_the_names_contain() -> None:
    event = AuditEvent("x", "a\nb\r\x00", 'topic:"},{"sequence":9', principal="user:\ud800\u2028é")
    data = encode(event, AT, 0, "")
    assert b"\n" not in data and data.isascii()
    assert json.loads(data)["sequence"] == 0


def test_audit_event_texts_lists_and_lines_are_limited_in_size() -> None:
    event = AuditEvent("x", "a", "r" * 10_000, details={f"d{i}": ["n" * 10_000] * 1000 for i in range(100)})
    data = encode(event, AT, 0, "")
    fields = json.loads(data)
    assert len(data) <= LINE_BYTES_MAX
    assert len(fields["resource"]) == TEXT_CHARS_MAX
    assert fields["details"] == {"truncated": True}
    small = json.loads(encode(AuditEvent("x", "a", details={"d": ["n"] * 103}), AT, 0, ""))
    assert small["details"]["d"][-1] == "and 3 more" and len(small["details"]["d"]) == 101


def test_audit_configuration_lists_the_same_event_types_as_the_code() -> None:
    assert EVENT_NAMES == EVENT_TYPES
    assert set(CHANGES) < set(EVENT_TYPES)


@pytest.mark.parametrize("kind", VALID_OPERATIONS)
def test_every_audited_action_and_resource_can_be_parsed_back(kind: ResourceType) -> None:
    name = CLUSTER_NAME if kind is ResourceType.CLUSTER else "a:b"
    for operation in VALID_OPERATIONS[kind]:
        found = operation_of(action_word(operation, kind), resource_text(kind, name))
        assert found == (operation, kind, name)


def test_invalid_audited_action_or_resource_is_refused_by_the_parser() -> None:
    for action, resource, reason in (
        ("fly", "topic:x", "is not a known operation"),
        ("produce", "planet:x", "names no type of resource"),
        ("", "", "names no type of resource"),
    ):
        with pytest.raises(ValueError, match=reason):
            operation_of(action, resource)
