"""The schema registry's interface on one node: what Confluent's clients expect, rights, and tenants."""

import json
import subprocess
import sys
import uuid

import pytest

from tests.architecture.source import select
from tests.conformance.client import fresh
from tests.shipped.broker import ShippedBroker
from tests.shipped.registry import RegistryHttp, record

pytestmark = pytest.mark.slow

OPTIONAL = {"name": "note", "type": "string", "default": ""}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    extra = {"schema_registry": {"bind": "127.0.0.1:0"}}
    with ShippedBroker(tmp_path_factory.mktemp("registry"), extra=extra).unharmed() as made:
        yield made


@pytest.fixture(scope="module")
def http(broker):
    with RegistryHttp(broker) as client:
        yield client


def unique(*fields):
    return record(*fields, name=f"R{uuid.uuid4().hex}")


def refer(subject, name="Inner", version=1):
    return [{"name": name, "subject": subject, "version": version}]


def test_a_schema_is_registered_once_and_found_by_subject_id_and_guid(http):
    one, other, schema = fresh("s"), fresh("s"), unique("id")
    number = http.register(one, schema)
    assert (
        http.register(one, json.dumps(json.loads(schema), indent=2)) == http.register(other, schema) == number
    )
    found = http.read(f"/subjects/{one}/versions/latest")
    assert found == {
        "subject": one,
        "version": 1,
        "id": number,
        "guid": found["guid"],
        "schema": found["schema"],
    }
    assert json.loads(found["schema"]) == json.loads(schema)
    assert (
        found
        == http.read(f"/subjects/{one}/versions/-1")
        == http.ask("POST", f"/subjects/{one}", {"schema": schema})
    )
    plain = {"guid": found["guid"], "schema": found["schema"]}
    assert http.read(f"/schemas/ids/{number}") == http.read(f"/schemas/guids/{found['guid']}") == plain
    assert http.get(f"/schemas/ids/{number}/schema").text == found["schema"]
    assert http.get(f"/subjects/{one}/versions/1/schema").text == found["schema"]
    assert http.read(f"/schemas/ids/{number}/subjects") == sorted([one, other])
    assert http.read(f"/schemas/ids/{number}/versions", offset=1, limit=1) == [
        {"subject": max(one, other), "version": 1}
    ]
    assert http.read("/subjects", subjectPrefix=one) == [one]
    assert http.read("/schemas", subjectPrefix=one) == [found]


def test_registry_errors_have_the_confluent_body_format_and_error_code(broker, http):
    http.register(subject := fresh("s"), unique("id"))
    assert http.read("/") == {}
    assert http.read("/schemas/types") == ["JSON", "PROTOBUF", "AVRO"]
    assert http.read("/associations/resources/-/orders") == []
    for path, code in {
        "/subjects/none/versions": "E40401",
        "/subjects/none/versions/1": "E40401",
        f"/subjects/{subject}/versions/2": "E40402",
        f"/subjects/{subject}/versions/0": "E42202",
        f"/subjects/{subject}/versions/first": "E42202",
        "/schemas/ids/99999": "E40403",
        "/schemas/guids/none": "E40403",
        f"/config/{subject}": "E40408",
        f"/mode/{subject}": "E40409",
        "/exporters": "E404",
        "/subjects/%ff/versions": "E400",
    }.items():
        assert http.read(path) == code, path
    assert http.ask("PUT", "/subjects") == "E405"
    assert http.ask("POST", f"/subjects/{subject}", {"schema": '"int"'}) == "E40403"
    assert http.ask("PUT", "/config", {"compatibility": "SIDEWAYS"}) == "E42203"
    assert http.ask("PUT", "/mode", {"mode": "SIDEWAYS"}) == "E42204"
    for schema, members in (("", {}), ("{", {}), (7, {}), ('"int"', {"schemaType": "XML"})):
        assert http.register(subject, schema, **members) == "E42201"
    for name in ("a%00b", "*", ":*:a", "__GLOBAL", ":.__GLOBAL:a"):
        assert http.register(name, '"int"') == "E42208"
    for rules in ([{"name": "r"}] * 2, [{"kind": "CONDITION"}], [{"name": ["r"]}]):
        assert http.register(subject, '"int"', ruleSet={"domainRules": rules}) == "E42210"
    assert http.register(subject, '"int"' + " " * 512 * 1024) == "E42209"
    assert http.register(subject, '"int"' + " " * 1024 * 1024) == "E42209"
    assert http.register(subject, '"int"', references=refer(subject) * 101) == "E42209"
    assert http.post(f"/subjects/{subject}", content=b"{").json()["error_code"] == 400
    assert http.post(f"/subjects/{subject}", data={"schema": "1"}).json()["error_code"] == 415
    assert http.get("/subjects", headers={"accept": "text/html"}).json()["error_code"] == 406
    assert http.get("/subjects", headers={"origin": "https://other.example"}).json()["error_code"] == 40301
    assert (
        http.get("/subjects", headers={"accept": "application/json"}).headers["content-type"]
        == "application/json"
    )
    with RegistryHttp(broker, auth=None) as nobody:
        assert nobody.read("/subjects") == "E401"


def test_registry_schema_listing_refuses_unsupported_parameters(http):
    queries = ("aliases=true", "ruleType=ENCRYPT", "aliases=false")
    assert [http.get(f"/schemas?{query}").status_code for query in queries] == [200, 400, 200]


def test_registry_port_serves_no_routes_besides_the_registry(broker, http):
    number = http.register(subject := fresh("s"), unique("id"))
    port = broker.ready["schema_registry"].rpartition(":")[2]
    with RegistryHttp(broker, url=f"https://localhost:{port}") as own:
        assert own.read(f"/schemas/ids/{number}/subjects") == [subject]
        assert own.read(f"/registry/subjects/{subject}/versions") == [1]
        assert [own.read(path) for path in ("/v1/users", "/console/", "/metrics")] == ["E404"] * 3


@pytest.mark.parametrize(
    ("level", "taken"),
    [
        ("NONE", "added removed required dropped"),
        ("BACKWARD", "removed required dropped"),
        ("BACKWARD_TRANSITIVE", "removed dropped"),
        ("FORWARD", "added required dropped"),
        ("FORWARD_TRANSITIVE", "added required"),
        ("FULL", "required dropped"),
        ("FULL_TRANSITIVE", ""),
    ],
)
def test_each_compatibility_level_accepts_only_its_permitted_schema_changes(http, level, taken):
    subject, old = fresh("s"), {**OPTIONAL, "name": "old"}
    assert http.ask("PUT", f"/config/{subject}", {"compatibility": level.lower()}) == {"compatibility": level}
    http.register(subject, record("id", "old"))
    http.register(subject, record("id", old, OPTIONAL))
    changes = {
        "added": record("id", old, OPTIONAL, "more"),
        "removed": record(old, OPTIONAL),
        "required": record("id", old, "note"),
        "dropped": record("id", OPTIONAL),
    }
    path = f"/compatibility/subjects/{subject}/versions"
    fitting = [
        name for name, text in changes.items() if http.ask("POST", path, {"schema": text})["is_compatible"]
    ]
    assert fitting == taken.split()


def test_incompatible_schema_error_names_the_field_and_the_rule(http):
    http.register(subject := fresh("s"), record("id"))
    assert http.register(subject, record("id", "amount")) == "E409"
    assert "amount" in http.message and "BACKWARD" in http.message and "DEFAULT" in http.message
    assert f"{{oldSchema: '{http.read(f'/subjects/{subject}/versions/1')['schema']}'}}" in http.message
    body, path = {"schema": record("id", "amount")}, f"/compatibility/subjects/{subject}/versions"
    assert http.ask("POST", f"{path}/1", body) == {"is_compatible": False}
    assert "amount" in http.ask("POST", f"{path}/latest", body, verbose="True")["messages"][0]
    assert http.ask("POST", f"{path}/2", body) == "E40402"
    assert http.ask("POST", "/compatibility/subjects/none/versions/latest", body) == {"is_compatible": True}
    assert http.register(subject, "{}", schemaType="JSON") == "E409"
    assert http.read(f"/subjects/{subject}/versions") == [1]


def test_schema_deletion_is_soft_first_and_ids_are_never_reused(http):
    subject, name = fresh("s"), f"R{uuid.uuid4().hex}"
    path, schemas = f"/subjects/{subject}", [record("id", name=name), record("id", OPTIONAL, name=name)]
    first, second = (http.register(subject, schema) for schema in schemas)
    http.ask("PUT", f"/config/{subject}", {"compatibility": "FULL"})
    assert http.ask("DELETE", f"{path}/versions/2", permanent=True) == "E40407"
    assert http.ask("DELETE", path, permanent=True) == "E40405"
    assert http.ask("DELETE", f"{path}/versions/latest") == 2
    assert http.ask("DELETE", f"{path}/versions/2") == "E40406"
    assert http.read(f"{path}/versions/2") == "E40402"
    assert http.read(f"{path}/versions/2", deleted=True)["deleted"] is True
    assert [http.read(f"{path}/versions", **q) for q in ({}, {"deleted": True}, {"deleted_only": True})] == [
        [1],
        [1, 2],
        [2],
    ]
    assert "schema" in http.read(f"/schemas/ids/{second}")
    assert http.register(subject, schemas[1]) == second
    assert http.ask("DELETE", path) == [1, 3]
    assert http.ask("DELETE", path) == "E40404"
    assert http.read(f"/config/{subject}") == "E40408"
    assert http.read("/subjects", subjectPrefix=subject) == []
    assert http.read("/subjects", subjectPrefix=subject, deletedOnly=True) == [subject]
    assert http.ask("DELETE", path, permanent=True) == [1, 3]
    assert http.ask("DELETE", path, permanent=True) == "E40401"
    assert http.read(f"/schemas/ids/{first}") == "E40403"
    assert http.register(subject, schemas[0]) > second


def test_schema_version_cannot_be_deleted_while_another_references_it(http):
    inner, outer, schema = fresh("s"), fresh("s"), unique({"name": "inner", "type": "Inner"})
    assert http.register(outer, schema, references=refer(inner)) == "E42201"
    http.register(inner, record("id", name="Inner"))
    number = http.register(outer, schema, references=refer(inner, version=-1))
    assert http.read(f"/schemas/ids/{number}")["references"] == refer(inner)
    assert '"id"' in http.read(f"/schemas/ids/{number}", format="resolved")["schema"]
    assert http.read(f"/subjects/{inner}/versions/1/referencedby") == [number]
    assert http.ask("DELETE", f"/subjects/{inner}") == "E42206"
    assert http.ask("DELETE", f"/subjects/{outer}") == http.ask("DELETE", f"/subjects/{inner}") == [1]
    assert http.ask("DELETE", f"/subjects/{inner}", permanent=True) == "E42206"
    for subject in (outer, inner):
        assert http.ask("DELETE", f"/subjects/{subject}", permanent=True) == [1]


def test_registry_context_has_its_own_schemas_and_settings(http):
    context, schema = f".{fresh('c')}", unique("id")
    within = f"/contexts/{context}"
    other = http.register(fresh("s"), unique("id"))
    assert http.register(f":{context}:s", schema) == (number := other + 1)
    assert context in http.read("/contexts")
    assert http.read(f"{within}/subjects") == [f":{context}:s"]
    found = http.read(f"{within}/subjects/s/versions/1")
    assert http.read(f"{within}/schemas/ids/{number}") == http.read(
        f"/schemas/ids/{number}", subject=f":{context}:"
    )
    assert http.read(f"{within}/schemas/ids/{number}")["guid"] == found["guid"]
    assert http.read(f"{within}/schemas/ids/{other}") == "E40403"
    http.ask("PUT", f"{within}/config", {"compatibility": "NONE"})
    assert http.read(f"/config/:{context}:s", defaultToGlobal=True) == {"compatibilityLevel": "NONE"}
    assert http.read("/config") == {"compatibilityLevel": "BACKWARD"}
    assert http.register(f":{context}:s", '"int"') == number + 1
    assert http.ask("DELETE", f"/config/:{context}:") == {"compatibilityLevel": "NONE"}
    assert http.register(f":{context}:s", '"string"') == "E409"


def test_schema_subject_that_exists_only_in_another_context_is_found_by_its_unqualified_name(http):
    name, schema = fresh("s"), unique("id")
    number = http.register(fresh("s"), unique("id"))
    assert http.import_schema(subject := f":.{fresh('c')}:{name}", schema, number)["id"] == number
    found = http.read(f"/subjects/{name}/versions/1")
    assert found["subject"] == subject and http.ask("POST", f"/subjects/{name}", {"schema": schema}) == found
    assert http.read(f"/schemas/ids/{number}", subject=name)["guid"] == found["guid"]
    assert http.read(f"/contexts/:.:/subjects/{name}/versions/1") == "E40401"
    assert http.ask("DELETE", f"/subjects/{name}") == "E40401"
    http.register(name, '"int"')
    assert http.read(f"/subjects/{name}/versions/1")["subject"] == name


def test_schema_guid_lookup_lists_its_id_in_each_context(http):
    context, schema = f".{fresh('c')}", unique("id")
    number = http.register(fresh("s"), schema)
    assert http.register(f":{context}:s", schema) == number + 1
    guid = http.read(f"/schemas/ids/{number}")["guid"]
    assert http.read(f"/schemas/guids/{guid}/ids") == [
        {"context": ".", "id": number},
        {"context": context, "id": number + 1},
    ]
    assert http.read(f"/schemas/guids/{uuid.uuid4()}/ids") == "E40403"


def test_only_an_empty_registry_context_can_be_deleted_and_its_ids_are_not_reused(http):
    context = f".{fresh('c')}"
    number = http.register(f":{context}:s", '"int"')
    http.ask("PUT", f"/config/:{context}:", {"compatibility": "NONE"})
    for permanent in (False, True):
        assert http.ask("DELETE", f"/contexts/{context}") == "E42211"
        http.ask("DELETE", f"/subjects/:{context}:s", permanent=permanent)
    http.ask("PUT", f"/mode/:{context}:", {"mode": "IMPORT"})
    assert http.ask("DELETE", f"/contexts/{context}") is None
    assert http.read(f"/config/:{context}:") == "E40408"
    assert http.register(f":{context}:s", '"long"') == number + 1
    assert http.ask("DELETE", "/contexts/:.:") == "E42208"


def test_registry_modes_within_a_context_are_deleted_recursively(http):
    context, outside = f":.{fresh('c')}:", fresh("s")
    for scope in (context, f"{context}s", outside):
        http.ask("PUT", f"/mode/{scope}", {"mode": "READONLY"})
    assert http.ask("DELETE", f"/mode/{context}", recursive=True) == {"mode": "READONLY"}
    assert [http.read(f"/mode/{each}") for each in (f"{context}s", outside)] == [
        "E40409",
        {"mode": "READONLY"},
    ]


def test_schema_versions_failing_a_stricter_check_can_be_imported_and_reregistered(http):
    subject, texts = fresh("s"), [f"package {name}; message A {{}}" for name in "abc"]
    http.ask("PUT", f"/mode/{subject}", {"mode": "IMPORT"})
    first = http.register(fresh("s"), unique("id")) + 1
    for number, text in enumerate(texts[:2], first):
        assert http.register(subject, text, schemaType="PROTOBUF", id=number) == number
    http.ask("DELETE", f"/mode/{subject}")
    assert [http.register(subject, text, schemaType="PROTOBUF") for text in texts] == [
        first,
        first + 1,
        "E409",
    ]


def test_setting_a_registry_mode_to_null_removes_the_mode(http):
    path = f"/mode/{fresh('s')}"
    http.ask("PUT", path, {"mode": "READONLY"})
    assert http.ask("PUT", path, {}) == "E42204"
    assert http.ask("PUT", path, {"mode": None}) == {}
    assert http.read(path) == "E40409"


def test_schema_with_invalid_default_is_accepted_only_by_import_and_stays_usable(http):
    scope, flawed = f":.{fresh('c')}:", record({"name": "a", "type": "string", "default": None})
    assert http.register(f"{scope}s", flawed) == "E42201" and "the field a of Order" in http.message
    http.ask("PUT", f"/mode/{scope}", {"mode": "IMPORT"})
    assert http.register(f"{scope}s", flawed, id=7) == 7
    http.ask("DELETE", f"/mode/{scope}")
    assert (http.register(f"{scope}s", flawed), http.register(f"{scope}other", flawed)) == (7, "E42201")


def test_schema_import_keeps_id_version_and_guid(http):
    scope, guid = f":.{fresh('c')}:", str(uuid.uuid4())
    subject, mode = f"{scope}s", f"/mode/{scope}"
    assert http.register(subject, '"int"', id=70) == "E42205"
    assert http.ask("PUT", mode, {"mode": "IMPORT"}) == {"mode": "IMPORT"}
    assert http.register(subject, '"int"') == "E42205"
    assert http.register(subject, '"int"', id=70, version=5, guid=guid) == 70
    assert http.register(subject, '"string"', id=70, version=2) == "E42207"
    assert http.register(subject, '"string"', id=60, version=2) == 60
    assert http.read(f"/schemas/guids/{guid}")["schema"] == '"int"'
    assert http.read(f"/subjects/{subject}/versions") == [2, 5]
    for permanent in (False, True):
        assert http.ask("DELETE", f"/subjects/{subject}/versions/2", permanent=permanent) == 2
    assert http.register(subject, '"bytes"', id=60, version=2) == "E42207"
    http.ask("PUT", mode, {"mode": "READONLY"})
    assert http.register(subject, '"int"') == 70
    assert http.register(subject, '"long"') == http.ask("DELETE", f"/subjects/{subject}") == "E42205"
    assert http.ask("DELETE", mode) == {"mode": "READONLY"}
    assert http.read(f"/mode/{subject}", defaultToGlobal=True) == {"mode": "READWRITE"}
    assert http.register(subject, '"long"') == 71
    assert http.ask("PUT", mode, {"mode": "IMPORT"}) == "E42205"
    assert http.ask("PUT", mode, {"mode": "IMPORT"}, force=True) == {"mode": "IMPORT"}


def test_schema_metadata_and_rule_sets_are_part_of_its_identity_and_are_inherited(http):
    subject, rules = (
        fresh("s"),
        {"domainRules": [{"name": "r", "kind": "CONDITION", "type": "CEL", "expr": "true"}]},
    )
    plain = http.register(subject, record("id"))
    http.ask("PUT", f"/config/{subject}", {"defaultMetadata": {"properties": {"owner": "shop"}}})
    assert (
        http.register(subject, record("id"), metadata={"properties": {"major": "1"}}, ruleSet=rules) != plain
    )
    http.register(subject, record("id", OPTIONAL))
    latest = http.read(f"/subjects/{subject}/metadata", key="major", value="1")
    assert (latest["version"], latest["ruleSet"]) == (3, rules)
    assert latest["metadata"] == {"properties": {"major": "1", "owner": "shop"}}
    assert http.ask("POST", f"/subjects/{subject}", {"schema": record("id", OPTIONAL)}) == latest
    http.ask("PUT", f"/config/{subject}", {"compatibilityGroup": "major"})
    assert http.register(subject, '"int"') == "E409"
    assert http.register(subject, '"int"', metadata={"properties": {"major": "2"}}) > 0
    http.ask("PUT", f"/config/{subject}-alias", {"alias": subject})
    assert http.read(f"/subjects/{subject}-alias/versions") == [1, 2, 3, 4]


def test_requested_schema_version_is_checked_and_written_into_the_metadata(http):
    path, schema = f"/subjects/{fresh('s')}", unique("id")

    def sent(route, named=None, **members):
        if named is not None:
            members["metadata"] = {"properties": {"confluent:version": named}}
        answer = http.ask("POST", path + route, {"schema": schema, **members})
        if isinstance(answer, str):
            return answer
        return answer["version"], answer.get("metadata", {}).get("properties", {}).get("confluent:version")

    assert sent("/versions") == sent("/versions", version=-1) == (1, None)
    assert sent("/versions", version=2) == sent("/versions", version=-1) == (2, "2")
    assert sent("/versions", version=2) == sent("/versions", version=4) == "E42201"
    assert sent("") == sent("", "1") == sent("/versions") == (1, None)
    assert sent("", "2") == sent("/versions", "2") == (2, "2")
    http.ask("DELETE", f"{path}/versions/1")
    assert sent("") == sent("/versions") == sent("/versions", metadata={}) == (2, "2")
    assert [sent("/versions", named) for named in ("0", "-1", "3")] == [(3, "3"), (4, "4"), (3, "3")]
    assert sent("/versions", schema=schema.replace('"id"', '"id", "doc": "d"')) == (5, "5")
    assert sent("/versions", metadata={"properties": {"a": "b"}}) == (6, None)
    assert sent("/versions", version=-1) == sent("/versions", version=-1) == (7, "7")


def test_inlined_avro_schema_is_found_among_versions_that_use_references(http):
    inner, outer, part = fresh("s"), fresh("s"), record("id", name="Inner")
    http.register(inner, part)
    number = http.register(outer, record({"name": "a", "type": "Inner"}), references=refer(inner))
    whole = record({"name": "a", "type": json.loads(part)})
    for normalize in (False, True):
        assert http.ask("POST", f"/subjects/{outer}", {"schema": whole}, normalize=normalize)["id"] == number
    assert http.register(outer, whole) == number
    assert http.ask("POST", f"/subjects/{outer}", {"schema": whole.replace('"id"', '"b"')}) == "E40403"


@pytest.mark.parametrize(
    ("kind", "schema"),
    [
        ("AVRO", record("card")),
        ("JSON", '{"properties": {"card": {}}}'),
        ("PROTOBUF", 'syntax = "proto3"; message M { string card = 1; }'),
    ],
)
def test_validate_fields_forbids_using_or_freeing_reserved_schema_fields(http, kind, schema):
    def reserving(names):
        metadata = {"properties": {"confluent:reserved": names}}
        return http.register(subject, schema, schemaType=kind, metadata=metadata)

    subject, settings = fresh("s"), {"compatibility": "NONE", "validateFields": True}
    assert http.ask("PUT", f"/config/{subject}", settings) == settings
    assert reserving("pin, card") == "E409" and "reserved field card" in http.message
    assert reserving("pin") > 0
    assert reserving("other") == "E409" and "reserved field pin removed" in http.message
    http.ask("PUT", f"/config/{subject}", {"validateFields": None})
    assert http.read(f"/config/{subject}") == {"compatibilityLevel": "NONE"}
    assert reserving("card") > 0


def test_registry_never_accepts_a_setting_or_tag_that_it_would_ignore(http):
    path = f"/config/{(subject := fresh('s'))}"
    for name in ("validateRules", "aliasForDeks", "compatability"):
        assert http.ask("PUT", path, {name: True}) == "E42203" and name in http.message
    assert http.read(path) == "E40408"
    for members in ({"schemaTagsToAdd": [{"tags": ["PII"]}]}, {"propagateSchemaTags": True}):
        assert http.register(subject, '"int"', **members) == "E42201" and "not supported" in http.message
    http.ask("PUT", path, {"validateNewSchemas": False, "validateRules": False})
    assert http.register(subject, record({"name": "a", "type": "string", "default": None})) > 0


def test_registry_understands_accept_wildcards_and_other_character_sets(http):
    for accept, status in {"*": 200, "*/any": 200, "text/*": 406, "application/octet-stream": 406}.items():
        assert http.get("/schemas/types", headers={"accept": accept}).status_code == status
    path, headers = f"/config/{fresh('s')}", {"content-type": "application/json; charset=UTF-16"}
    body = '{"compatibilityGroup": "é"}'.encode("utf-16")
    assert http.put(path, content=body, headers=headers).json() == {"compatibilityGroup": "é"}
    assert http.put(path, content=body[:-1], headers=headers).status_code == 400


def test_global_context_config_applies_to_subjects_without_their_own(http):
    path, under_all = f"/config/:.{fresh('c')}:s", "/config/:.__GLOBAL:"
    http.ask("PUT", under_all, {"compatibility": "FULL"})
    assert http.read(path, defaultToGlobal=True) == {"compatibilityLevel": "FULL"}
    http.ask("DELETE", under_all)
    assert http.read(path, defaultToGlobal=True) == {"compatibilityLevel": "BACKWARD"}


def test_normalize_gives_two_spellings_of_a_schema_the_same_id(http):
    name = f"R{uuid.uuid4().hex}"
    spellings = [
        record({"name": "id", "type": "int"} | more, name=name)
        for more in ({"a": 1, "b": 2}, {"b": 2, "a": 1})
    ]
    path = f"/subjects/{fresh('s')}/versions"
    first, second = (http.ask("POST", path, {"schema": each}, normalize=True) for each in spellings)
    assert first == second


def test_neither_the_broker_nor_its_admin_api_imports_the_registry():
    code = "import sys, rivven.app.broker, rivven.http.admin.application, rivven.app.routes"
    done = subprocess.run(
        [sys.executable, "-c", f"{code}; print(*sys.modules)"], capture_output=True, text=True, check=True
    )
    late = select("rivven.features.registry.*").keys() - select("rivven.features.registry.start").keys()
    unwanted = (*late, "avro", "fastavro", "grpc_tools", "jsonschema_rs")
    assert [name for name in done.stdout.split() if name.startswith(unwanted)] == []


def test_registry_port_works_without_the_admin_api_and_a_crash_loses_no_schema(tmp_path):
    extra = {"admin": {"enabled": False}, "schema_registry": {"bind": "127.0.0.1:0"}}

    def client(broker):
        return RegistryHttp(
            broker, url=f"https://localhost:{broker.ready['schema_registry'].rpartition(':')[2]}"
        )

    with ShippedBroker(tmp_path, extra=extra) as broker:
        with client(broker) as http:
            assert [http.register(name, record(name)) for name in ("kept", "gone")] == [1, 2]
            for permanent in (False, True):
                http.ask("DELETE", "/subjects/gone", permanent=permanent)
            before = http.read("/schemas")
        broker.kill()
        broker.start()
        with client(broker) as http:
            assert http.read("/schemas") == before
            assert http.register("new", record("new")) == 3
