"""The registry's routes and `rivven schema`, with calls that are cheap enough for `make quick`.

The tests share one broker, and each uses subjects of its own.
"""

import json
from pathlib import Path

import pytest

from rivven_cli.exits import Exit
from tests.cli.in_process import Terminal, quick_broker
from tests.conformance.client import fresh
from tests.shipped.registry import RegistryHttp, record
from tests.shipped.tenants import make_tenant

pytestmark = pytest.mark.medium


NOTE = {"name": "note", "type": "string", "default": ""}
FIRST, WITH_NOTE, WITH_PRICE = record("id"), record("id", NOTE), record("id", "price")
ADDRESS = record("city", name="Address")
WITH_ADDRESS = record({"name": "to", "type": "Address"})


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with quick_broker(tmp_path_factory.mktemp("registry")) as running:
        yield running


@pytest.fixture(scope="module")
def http(broker):
    with RegistryHttp(broker) as client:
        yield client


@pytest.fixture
def rivven(broker, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Terminal(broker)


@pytest.fixture
def subject():
    return fresh("subject")


def reference_to(subject, version=1):
    return [{"name": "Address", "subject": subject, "version": version}]


def test_schema_is_found_by_its_id_its_guid_and_its_text(http, subject):
    text = record("id", name="Findable")
    number = http.register(subject, text)
    by_id = http.read(f"/schemas/ids/{number}")
    assert json.loads(by_id["schema"]) == json.loads(text)
    assert http.read(f"/schemas/guids/{by_id['guid']}") == by_id
    assert http.read(f"/schemas/guids/{by_id['guid']}/ids") == [{"context": ".", "id": number}]
    assert http.read(f"/schemas/ids/{number}/schema") == json.loads(text)
    assert http.read(f"/subjects/{subject}/versions/1/schema") == json.loads(text)
    assert http.read(f"/schemas/ids/{number}/subjects") == [subject]
    assert http.read(f"/schemas/ids/{number}/versions") == [{"subject": subject, "version": 1}]
    assert http.ask("POST", f"/subjects/{subject}", {"schema": text})["id"] == number
    assert http.ask("POST", f"/subjects/{subject}", {"schema": WITH_NOTE}) == "E40403"


@pytest.mark.parametrize(
    ("method", "path", "body", "refusal"),
    [
        ("GET", "/schemas/ids/999999", None, "E40403"),
        ("GET", "/schemas/ids/one", None, "E404"),
        ("GET", "/schemas/guids/none", None, "E40403"),
        ("GET", "/subjects/absent/versions", None, "E40401"),
        ("GET", "/subjects/absent/versions/0", None, "E42202"),
        ("GET", "/config/absent", None, "E40408"),
        ("GET", "/mode/absent", None, "E40409"),
        ("DELETE", "/subjects/absent", None, "E40401"),
        ("DELETE", "/config/absent", None, "E40401"),
        ("DELETE", "/mode/absent", None, "E40401"),
        ("PUT", "/config/absent", {"compatibility": "SIDEWAYS"}, "E42203"),
        ("PUT", "/config/absent", {"colour": "red"}, "E42203"),
        ("PUT", "/config/absent", {"validateRules": True}, "E42203"),
        ("PUT", "/mode/absent", {"mode": "SOMETIMES"}, "E42204"),
        ("POST", "/subjects/absent/versions", {"schema": " "}, "E42201"),
        ("POST", "/subjects/absent/versions", {"schema": "{"}, "E42201"),
        ("POST", "/subjects/absent/versions", {"schema": FIRST, "schemaType": "XML"}, "E42201"),
        ("POST", "/subjects/absent/versions", {"schema": FIRST, "propagateSchemaTags": True}, "E42201"),
        ("POST", "/subjects/absent/versions", {"schema": FIRST, "references": reference_to("no")}, "E42201"),
        ("POST", "/subjects/absent/versions", {"schema": FIRST, "id": 500}, "E42205"),
        ("POST", "/compatibility/subjects/absent/versions/7", {"schema": FIRST}, "E40402"),
    ],
)
def test_wrong_request_gets_confluents_error_code_and_creates_no_subject(http, method, path, body, refusal):
    assert http.ask(method, path, body) == refusal
    assert "absent" not in http.read("/subjects", deleted=True)


@pytest.mark.parametrize(
    ("level", "adds_a_field", "drops_a_field"),
    [("BACKWARD", False, True), ("FORWARD", True, False), ("FULL", False, False), ("NONE", True, True)],
)
def test_compatibility_level_decides_whether_a_required_field_may_come_or_go(
    http, subject, level, adds_a_field, drops_a_field
):
    def accepts(text):
        return http.ask("POST", f"/compatibility/subjects/{subject}/versions/1", {"schema": text})

    http.register(subject, WITH_PRICE)
    assert http.ask("PUT", f"/config/{subject}", {"compatibility": level.lower()}) == {"compatibility": level}
    assert accepts(record("id", "price", "tax")) == {"is_compatible": adds_a_field}
    assert accepts(FIRST) == {"is_compatible": drops_a_field}


def test_soft_deletion_keeps_the_id_and_permanent_deletion_forgets_it(http, subject):
    number = http.register(subject, record("id", name="Forgotten"))
    assert http.ask("DELETE", f"/subjects/{subject}", permanent=True) == "E40405"
    assert http.ask("DELETE", f"/subjects/{subject}") == [1]
    assert subject not in http.read("/subjects")
    assert subject in http.read("/subjects", deletedOnly=True)
    assert http.read(f"/subjects/{subject}/versions", deletedOnly=True) == [1]
    assert "Forgotten" in http.read(f"/schemas/ids/{number}")["schema"]
    assert http.ask("DELETE", f"/subjects/{subject}", permanent=True) == [1]
    assert http.read(f"/schemas/ids/{number}") == "E40403"


def test_referenced_version_cannot_be_deleted_and_its_inlined_form_is_the_same_schema(http, subject):
    address = fresh("address")
    http.register(address, ADDRESS)
    number = http.register(subject, WITH_ADDRESS, references=reference_to(address, -1))
    assert http.read(f"/subjects/{address}/versions/1/referencedby") == [number]
    assert http.ask("DELETE", f"/subjects/{address}/versions/1") == "E42206"
    inlined = http.read(f"/schemas/ids/{number}", format="resolved")["schema"]
    assert "city" in inlined
    assert http.register(subject, inlined) == number


def test_read_only_subject_refuses_a_version_until_its_mode_is_deleted(http, subject):
    http.register(subject, FIRST)
    http.ask("PUT", f"/mode/{subject}", {"mode": "READONLY"})
    assert http.register(subject, WITH_NOTE) == "E42205"
    assert http.ask("DELETE", f"/mode/{subject}") == {"mode": "READONLY"}
    http.register(subject, WITH_NOTE)
    assert http.read(f"/subjects/{subject}/versions") == [1, 2]


def test_import_mode_keeps_the_given_id_and_version_in_a_context(http):
    subject = ":.moved:orders"
    http.ask("PUT", "/mode/:.moved:", {"mode": "IMPORT"})
    assert http.register(subject, FIRST, id=700, version=4) == 700
    assert http.read("/contexts/.moved/subjects/orders/versions") == [4]
    assert ".moved" in http.read("/contexts")
    assert http.ask("DELETE", "/contexts/.moved") == "E42211"

    http.ask("DELETE", "/mode/:.moved:", recursive=True)
    http.ask("DELETE", f"/subjects/{subject}")
    http.ask("DELETE", f"/subjects/{subject}", permanent=True)
    assert http.delete("/contexts/.moved").is_success
    assert ".moved" not in http.read("/contexts")


def test_versions_of_another_compatibility_group_need_not_be_compatible(http, subject):
    def register(text, major):
        return http.register(subject, text, metadata={"properties": {"major": major}})

    settings = {"compatibilityGroup": "major", "defaultMetadata": {"properties": {"owner": "shop"}}}
    http.ask("PUT", f"/config/{subject}", settings)
    first = register(FIRST, "1")
    assert register(WITH_PRICE, "1") == "E409"
    assert register(WITH_PRICE, "2") > first
    found = http.read(f"/subjects/{subject}/metadata", key="major", value="1")
    assert (found["id"], found["metadata"]["properties"]["owner"]) == (first, "shop")


def test_field_with_a_reserved_name_is_refused_when_fields_are_validated(http, subject):
    http.ask("PUT", f"/config/{subject}", {"validateFields": True})
    http.register(subject, FIRST, metadata={"properties": {"confluent:reserved": "note"}})
    assert http.register(subject, WITH_NOTE) == "E409"
    assert "FIELD_CONFLICTS_WITH_RESERVED_FIELD" in http.message


def test_version_with_only_a_rule_set_inherits_the_latest_schema(http, subject):
    rule = {"name": "short", "kind": "CONDITION", "mode": "WRITE", "type": "CEL", "expr": "true"}
    http.register(subject, FIRST)
    http.register(subject, None, ruleSet={"domainRules": [rule]}, version=2)
    first, second = http.read("/schemas", subjectPrefix=subject)
    assert second["schema"] == first["schema"]
    assert [each["name"] for each in second["ruleSet"]["domainRules"]] == ["short"]


def test_schema_commands_list_describe_and_compare_the_versions_of_a_subject(rivven, http, subject):
    first = http.register(subject, FIRST)
    second = http.register(subject, WITH_NOTE)
    assert rivven.column(f"schema list --prefix {subject}", "id") == [second]
    assert rivven.column(f"schema versions {subject}", "id") == [first, second]
    assert json.loads(rivven(f"schema describe {subject} --version 1").out) == json.loads(FIRST)
    assert json.loads(rivven.json(f"schema describe --id {second}")["schema"]) == json.loads(WITH_NOTE)
    added = [line for line in rivven(f"schema diff {subject}").out.splitlines() if line.startswith("+")]
    assert any('"note"' in line for line in added)


def test_schema_create_resolves_a_reference_to_the_latest_version(rivven, http, subject):
    address = fresh("address")
    http.register(address, ADDRESS)
    Path("order.avsc").write_text(WITH_ADDRESS)
    rivven(f"schema check {subject} order.avsc --reference Address={address} --must-exist", Exit.NOT_FOUND)
    rivven(f"schema create {subject} order.avsc --reference Address={address}")
    assert http.read(f"/subjects/{subject}/versions/1")["references"] == reference_to(address)


def test_schema_compatibility_and_mode_set_and_reset_the_settings_of_a_subject(rivven, http, subject):
    assert rivven.json(f"schema compatibility {subject} --set full")["compatibility"] == "FULL"
    assert rivven.json(f"schema compatibility {subject} --reset")["compatibility"] == "BACKWARD"
    rivven(f"schema mode {subject} --set READONLY")
    assert http.register(subject, FIRST) == "E42205"


def test_schema_delete_removes_a_version_only_without_dry_run(rivven, http, subject):
    http.register(subject, FIRST)
    http.register(subject, WITH_NOTE)
    assert rivven.json(f"schema delete {subject} --permanent --dry-run")["versions"] == [1, 2]
    rivven(f"schema delete {subject} --version 1 --permanent --yes")
    assert http.read(f"/subjects/{subject}/versions", deleted=True) == [2]


def test_schema_import_copies_ids_deletions_and_settings_and_then_has_nothing_to_do(broker, rivven, http):
    source = make_tenant(broker, "source").account()  # A namespace has a registry of its own.
    with RegistryHttp(broker, source) as old:
        old.register(":.old:address", ADDRESS)
        old.register(":.old:orders", FIRST)
        old.ask("PUT", "/config/:.old:orders", {"compatibility": "NONE"})
        old.register(":.old:orders", WITH_ADDRESS, references=reference_to("address"))
        old.ask("DELETE", "/subjects/:.old:orders/versions/1")
        expected = old.read("/schemas", subjectPrefix=":.old:", deleted=True)
    Path("password").touch(0o600)
    Path("password").write_text(source.password)
    command = f"schema import --from {broker.admin_url()}/registry --from-ca {broker.pki.ca}"
    command += f" --from-user {source.user} --from-password-file password"

    assert rivven.json(command)["copied"] == 3
    assert http.read("/schemas", subjectPrefix=":.old:", deleted=True) == expected
    assert http.read("/config/:.old:orders") == {"compatibilityLevel": "NONE"}
    assert rivven.json(f"{command} --dry-run")["copied"] == 0


@pytest.mark.parametrize(
    "line",
    [
        "schema describe",
        "schema describe --id seven",
        "schema compatibility ''",
        "schema mode any --set READONLY --reset",
        "schema import --from ftp://127.0.0.1",
        "schema import --from https://ann:secret@127.0.0.1",
        "schema import --from https://127.0.0.1 --from-user ann",
        "schema import --from http://127.0.0.1 --from-token-file token",
    ],
)
def test_schema_command_with_wrong_arguments_is_a_usage_error(rivven, line):
    assert rivven(line, Exit.USAGE).out == ""
