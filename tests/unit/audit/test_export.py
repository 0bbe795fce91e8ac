"""Exports: CSV that no spreadsheet runs, OCSF objects with the required attributes of their classes."""

import csv
import io
import json

import pytest

from rivven.audit.chain import Chain, Head
from rivven.audit.events import EVENT_TYPES, AuditEvent
from rivven.audit.export import COLUMNS, csv_header, to_csv, to_ocsf

ALWAYS = {"activity_id", "category_uid", "class_uid", "metadata", "severity_id", "time", "type_uid"}
OF_CLASS = {
    3002: {"user"},
    3001: {"user"},
    3005: {"user", "privileges"},
    6002: {"app"},
    6003: {"actor", "api", "src_endpoint"},
}
"""What the classes of OCSF 1.5 require."""

RULE = {"rule_principal": "User:eve", "operation": "read"}


def event(event_type: str = "authorization", action: str = "produce", **fields) -> dict:
    fields.setdefault("principal", "user:alice")
    return json.loads(Chain(Head()).append(AuditEvent(event_type, action, **fields), 1_769_337_000_123).data)


@pytest.mark.parametrize("event_type", [*EVENT_TYPES, "audit"])
@pytest.mark.parametrize("principal", ["user:alice", ""])
def test_every_audit_event_type_exports_as_a_valid_ocsf_object(event_type: str, principal: str) -> None:
    made = to_ocsf(event(event_type, "create", resource="topic:t", result="denied", principal=principal))
    assert set(made) >= ALWAYS | OF_CLASS[made["class_uid"]]
    assert made["type_uid"] == made["class_uid"] * 100 + made["activity_id"]
    assert made["category_uid"] == made["class_uid"] // 1000
    assert made["time"] == 1_769_337_000_123 and made["metadata"]["version"] == "1.5.0"
    assert made["status_id"] == 2
    json.dumps(made)


def test_login_exports_as_an_ocsf_authentication_event() -> None:
    made = to_ocsf(event("authentication", "login", client_ip="10.0.0.1", mechanism="PLAIN"))
    assert (made["class_uid"], made["activity_id"], made["status_id"]) == (3002, 1, 1)
    assert made["user"]["name"] == "alice" and made["src_endpoint"] == {"ip": "10.0.0.1"}
    assert (made["auth_protocol_id"], made["auth_protocol"]) == (99, "PLAIN")
    assert to_ocsf(event("session", "end"))["activity_id"] == 2


def test_authorization_decision_exports_as_ocsf_api_activity_with_its_outcome() -> None:
    made = to_ocsf(event(resource="topic:orders", result="denied", reason="no rule", request_id="req-1"))
    assert (made["class_uid"], made["activity_id"], made["activity_name"]) == (6003, 99, "produce")
    assert made["api"]["operation"] == "produce"
    assert made["resources"] == [{"type": "topic", "name": "orders"}]
    assert (made["action"], made["status_detail"]) == ("Denied", "no rule")
    assert made["metadata"]["correlation_uid"] == "req-1"


def test_ocsf_export_keeps_unmapped_details_and_the_intent_status() -> None:
    made = to_ocsf(event("acl_change", "create", result="intent", details={"operation": "read"}))
    assert made["unmapped"]["details"] == {"operation": "read"} and made["privileges"] == ["read"]
    assert (made["status_id"], made["status"]) == (99, "intent")


@pytest.mark.parametrize(
    ("event_type", "action", "details", "expected"),
    [
        ("role_change", "create", {"given_to": ["user:bob"]}, (3005, "Assign Privileges", "bob", ["ops"])),
        ("role_change", "delete", {"taken_from": "user:bob"}, (3005, "Revoke Privileges", "bob", ["ops"])),
        ("acl_change", "create", RULE, (3005, "Assign Privileges", "eve", ["read"])),
        ("user_change", "delete", {}, (3001, "Delete", "ops", None)),
    ],
)
def test_ocsf_export_names_the_account_whose_rights_changed_as_the_user(
    event_type: str, action: str, details: dict, expected: tuple
) -> None:
    kind = "user" if event_type == "user_change" else "role"
    made = to_ocsf(event(event_type, action, resource=f"{kind}:ops", details=details))
    assert made["actor"]["user"]["name"] == "alice"
    told = made["class_uid"], made["activity_name"], made["user"]["name"], made.get("privileges")
    assert told == expected


def test_audit_csv_export_can_be_parsed_back() -> None:
    text = csv_header() + "\n" + to_csv(event(reason='a "b",\nc', details={"x": 1}))
    header, row = csv.reader(io.StringIO(text))
    cells = dict(zip(header, row, strict=True))
    assert tuple(header) == COLUMNS
    assert cells["reason"] == 'a "b",\nc' and json.loads(cells["details"]) == {"x": 1}


@pytest.mark.parametrize("name", ["=1+1", "+x", "-x", "@x", "\tx"])
def test_audit_csv_export_keeps_names_from_becoming_spreadsheet_formulas(name: str) -> None:
    (row,) = csv.reader(io.StringIO(to_csv(event(resource=name))))
    assert "'" + name in row
