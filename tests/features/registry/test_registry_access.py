"""Who reaches what in the schema registry: logins, the rights of topics, tenants and imported topics."""

import re
import socket
import ssl

import pytest
from confluent_kafka import KafkaError, Producer
from confluent_kafka.schema_registry import Schema, SchemaReference
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from rivven import __version__
from rivven.api.cluster_ids import is_id_of_cluster
from rivven.cluster.metadata.registry.subjects import NAMESPACE_IDS
from rivven.features.registry.route_table import ROUTES
from tests.conformance.client import fresh
from tests.shipped.broker import ShippedBroker
from tests.shipped.client_certificates import ClientAuthority
from tests.shipped.connection import Account
from tests.shipped.issuer import ScriptedIssuer
from tests.shipped.pki import make_pki
from tests.shipped.registry import RegistryHttp, confluent_client, record, user_with
from tests.shipped.tenants import admin_of, make_tenant
from tests.shipped.trail import wait_for

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def issuer(tmp_path_factory):
    with ScriptedIssuer(make_pki(tmp_path_factory.mktemp("issuer"))) as made:
        yield made


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return ClientAuthority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def broker(tmp_path_factory, issuer, authority):
    directory = tmp_path_factory.mktemp("registry")
    extra = {
        "admin": {
            "bind": "127.0.0.1:0",
            "tls": authority.required_by(directory) | {"client_auth": "optional"},
        },
        "auth": {
            "oidc": {"issuers": [issuer.settings(prefix="idp-")]},
            "mtls_mapping": {"type": "common_name", "prefix": "cert-"},
        },
    }
    with ShippedBroker(directory, extra=extra).unharmed() as made:
        yield made


@pytest.fixture(scope="module")
def http(broker):
    with RegistryHttp(broker) as client:
        yield client


def test_registry_accepts_every_broker_login_method_with_that_users_rights(broker, http, issuer, authority):
    topic = fresh("t")
    for subject in (f"{topic}-value", fresh("hidden")):
        http.register(subject, record("id"))
    with admin_of(broker) as admin:
        admin.create_role(topic, {f"topic:{topic}": ["consume"]})
        admin.api.post(f"/v1/roles/{topic}/members", {"members": ["user:idp-ann", "user:cert-bob"]})
        token = admin.create_token(topic, scope=[f"topic:{topic}:consume"])["token"]
    files, shown = authority.issue("bob"), ssl.create_default_context(cafile=broker.pki.ca)
    shown.load_cert_chain(files.certificate, files.key)
    for login in (
        {"account": user_with(broker, {f"topic:{topic}": ["consume"]})},
        {"account": Account("key", token)},
        {"auth": None, "headers": {"authorization": f"Bearer {token}"}},
        {"auth": None, "headers": {"authorization": f"Bearer {issuer.token('ann')}"}},
        {"auth": None, "verify": shown},
    ):
        with RegistryHttp(broker, **login) as client:
            assert client.read("/subjects") == [f"{topic}-value"], list(login)
    with RegistryHttp(broker, Account(broker.admin.user, "wrong")) as client:
        assert client.read("/subjects") == "E401"


def test_registry_subject_requires_the_permissions_of_its_topic(broker, http):
    topic, shared, secret = fresh("t"), fresh("shared"), fresh("secret")
    subject, outer = f"{topic}-value", record({"name": "inner", "type": "Inner"})
    inner = http.register(shared, record("id", name="Inner"))
    http.register(shared, record(name="Inner"))
    hidden = http.register(secret, record("pin", name="Inner"))
    number = http.register(subject, outer, references=[{"name": "Inner", "subject": shared, "version": 1}])
    with RegistryHttp(broker, user_with(broker, {f"topic:{topic}": ["produce"]})) as writer:
        assert "schema" in writer.read(f"/schemas/ids/{number}")
        assert "schema" in writer.read(f"/schemas/ids/{inner}")
        assert writer.read(f"/subjects/{shared}/versions/1")["id"] == inner
        assert writer.read(f"/schemas/ids/{inner}/subjects") == []
        assert [each["subject"] for each in writer.read("/schemas")] == [subject]
        guid = http.read(f"/schemas/ids/{hidden}")["guid"]
        for path in (
            *(f"/schemas/ids/{hidden}", f"/schemas/guids/{guid}", f"/subjects/{shared}/versions/2"),
            f"/schemas/guids/{guid}/ids",
            *(f"/subjects/{secret}/versions/1", "/subjects/absent/versions/1", f"/config/{secret}"),
        ):
            assert writer.read(path) == "E40301", path
        assert writer.ask("DELETE", "/contexts/.any") == "E40301"
        stolen = [{"name": "Inner", "subject": secret, "version": 1}]
        assert writer.register(f"{topic}-key", outer, references=stolen) == "E42201"
        assert writer.register(f"{topic}-key", '"string"') > 0
        assert writer.register(secret, '"string"') == writer.ask("DELETE", f"/subjects/{subject}") == "E40301"
        assert writer.ask("PUT", f"/config/{subject}", {"compatibility": "NONE"}) == "E40301"
    with RegistryHttp(broker, user_with(broker, {f"topic:{topic}": ["*"]})) as owner:
        assert owner.ask("PUT", f"/config/{subject}", {"compatibility": "NONE"}) == {"compatibility": "NONE"}
        assert owner.ask("PUT", "/config", {"compatibility": "NONE"}) == "E40301"
        assert owner.ask("PUT", f"/mode/{subject}", {"mode": "IMPORT"}, force=True) == "E40301"
        assert owner.ask("DELETE", f"/subjects/{subject}") == [1]
        owner.ask("PUT", f"/config/{subject}", {"alias": secret})
        assert owner.read(f"/subjects/{subject}/versions/1") == "E40301"


def test_registry_changes_are_audited_and_reads_are_not(broker, http):
    number = http.register(subject := fresh("s"), record("id"))
    http.ask("POST", f"/subjects/{subject}", {"schema": record("id")})
    http.register(subject, '"int"')
    http.ask("DELETE", f"/subjects/{subject}")
    events = wait_for(broker, lambda event: event.get("resource") == f"subject:{subject}", 6)
    assert [(event["action"], event["result"]) for event in events[1::2]] == [
        ("create", "success"),
        ("create", "failure"),
        ("delete", "success"),
    ]
    assert events[1]["details"]["id"] == number
    http.ask("DELETE", f"/contexts/.{subject}")
    events = wait_for(broker, lambda event: event.get("resource") == f"subject::.{subject}:", 2)
    assert (events[1]["action"], events[1]["result"]) == ("delete", "success")


def test_schema_registry_reports_its_version_and_the_cluster_id_of_the_callers_namespace(broker):
    tenant = make_tenant(broker, fresh("t").lower()[:20])
    shown = set()
    for account in (broker.admin, tenant.account()):
        with RegistryHttp(broker, account) as http:
            shown.add(http.read("/v1/metadata/id")["scope"]["clusters"]["kafka-cluster"])
            assert http.read("/v1/metadata/version")["version"] == __version__
    with admin_of(broker) as admin:
        root = admin.api.get("/v1/cluster")["cluster_id"]
    assert root in shown and len(shown) == 2 and all(is_id_of_cluster(root, each) for each in shown)


def test_validate_rule_checks_a_json_schema_pattern_with_lookahead(broker, http):
    topic, errors = fresh("t"), []
    number = http.register(f"{topic}-value", '{"pattern": "^(?!-)[a-z-]+$"}', schemaType="JSON")
    with admin_of(broker) as admin:
        admin.create_topic(topic)
        admin.apply_data_rules([{"name": "valid", "topics": [topic], "type": "Validate", "config": {}}])
        producer = Producer(broker.connection().librdkafka())
        for text in (b'"a-b"', b'"-b"'):
            value = b"\0" + number.to_bytes(4) + text
            producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error and error.code()))
            producer.flush(60)
        admin.apply_data_rules([])
    assert errors == [None, KafkaError.INVALID_RECORD]


def test_registry_refuses_permanent_deletion_of_schemas_under_a_mask(broker, http):
    topic, named = fresh("t"), fresh("s")
    subjects = [f"/subjects/{topic}-value", f"/subjects/{named}"]
    for subject in (f"{topic}-value", named):
        http.register(subject, record("id"))
    with admin_of(broker) as admin:
        config = {"fields": ["id"], "subjects": [named]}
        admin.apply_data_rules([{"name": "hidden", "topics": [topic], "type": "MaskField", "config": config}])
        assert [http.ask("DELETE", path) for path in subjects] == [[1], [1]]
        assert [http.ask("DELETE", path, permanent=True) for path in subjects] == ["E42206"] * 2
        assert "hidden" in http.message
        admin.apply_data_rules([])
    assert [http.ask("DELETE", path, permanent=True) for path in subjects] == [[1], [1]]


def test_registering_a_schema_opens_no_file_and_no_url(http, tmp_path):
    (tmp_path / "a.json").write_text("{}")
    (tmp_path / "a.proto").write_text('syntax = "proto3";')
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"http://127.0.0.1:{server.getsockname()[1]}/a.json"
        for kind, text in (
            ("JSON", f'{{"$ref": "{url}"}}'),
            ("JSON", f'{{"$ref": "file://{tmp_path}/a.json"}}'),
            ("PROTOBUF", f'syntax = "proto3"; import "{tmp_path}/a.proto";'),
        ):
            assert http.register(fresh("s"), text, schemaType=kind) == "E42201", text
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()


def every_answer(http):
    """The answers of all routes, from a registry that gets one schema first.

    Its id is given, because a new one depends on the namespace's name.
    """
    http.import_schema("orders-value", record("id"), 1)
    values = {"subject": "orders-value", "version": "1", "id": "1", "resource": "r", "space": "-"}
    values["context"] = ".secret"
    values["guid"] = http.read("/schemas/ids/1")["guid"]
    body = {"schema": record("id"), "compatibility": "FULL", "mode": "READWRITE"}
    return [
        http.ask(route.method, re.sub(r"\{(\w+)\}", lambda found: values[found[1]], route.path) or "/", body)
        for route in sorted(ROUTES, key=lambda route: route.method == "DELETE")
        if route.path != "/v1/metadata/id"  # Each namespace has a cluster id of its own.
    ] + [http.read("/schemas/ids/2"), http.read("/subjects", deleted=True)]


def test_registry_responses_do_not_depend_on_other_tenants(broker, http):
    tenant = make_tenant(broker, fresh("t").lower()[:20], ("alone", "busy", "beside"))
    with RegistryHttp(broker, tenant.account("alone")) as alone:
        expected = every_answer(alone)
    with RegistryHttp(broker, tenant.account("busy")) as busy:
        for neighbour in (http, busy):
            neighbour.register("orders-value", record("secret"))
            neighbour.register(":.secret:s", '"int"')
            neighbour.register("secret", '"long"')
        busy.ask("PUT", "/mode", {"mode": "READONLY"})
        before = [each.read("/schemas", deleted=True) for each in (http, busy)]
        with RegistryHttp(broker, tenant.account("beside")) as beside:
            assert every_answer(beside) == expected
        assert [each.read("/schemas", deleted=True) for each in (http, busy)] == before


def test_tenant_schema_quota_covers_all_its_namespaces(broker):
    tenant = make_tenant(broker, "small", quotas={"schema_bytes": "8KiB"})
    large = record({"name": "id", "type": "string", "doc": "x" * 4000})
    with (
        RegistryHttp(broker, tenant.account()) as prod,
        RegistryHttp(broker, tenant.account(None)) as default,
    ):
        assert prod.register("s", large) in NAMESPACE_IDS
        assert default.register("s", large) == "E42209"
        assert "schema_bytes" in default.message
        for permanent in (False, True):
            prod.ask("DELETE", "/subjects/s", permanent=permanent)
        assert default.register("s", large) in NAMESPACE_IDS


def test_imported_topic_is_decoded_with_the_exporting_tenants_schemas_although_schema_ids_collide(broker):
    acme, zeta = make_tenant(broker, "acme"), make_tenant(broker, "zeta")
    value = {"to": {"city": "Bonn"}}
    with confluent_client(broker, acme.account()) as client, RegistryHttp(broker, acme.account()) as http:
        http.import_schema("address", record("city", name="Address"), 1)
        references = [SchemaReference("Address", "address", 1)]
        schema = Schema(record({"name": "to", "type": "Address"}), "AVRO", references)
        http.import_schema("orders-value", schema.schema_str, 2, references=[references[0].to_dict()])
        payload = AvroSerializer(client, schema)(value, SerializationContext("orders", MessageField.VALUE))
        assert http.import_schema("secret-value", record("pin"), 3)["id"] == 3
        guid = client.get_latest_version("orders-value").guid
    with acme.admin() as exporter, zeta.admin() as importer, RegistryHttp(broker, zeta.account()) as http:
        exporter.create_topic("orders")
        exporter.export_topic("orders", to="zeta/prod")
        importer.import_topic("acme/prod/orders", alias="theirs")
        assert "Address" in http.read("/schemas/ids/2")["schema"]
        assert http.import_schema("two", record("two"), 2)["id"] == 2
        with confluent_client(broker, zeta.account()) as client:
            assert (
                AvroDeserializer(client)(payload, SerializationContext("theirs", MessageField.VALUE)) == value
            )
        assert "two" in http.read("/schemas/ids/2")["schema"]
        theirs = http.read("/contexts/.imported.theirs/schemas/ids/2")
        assert theirs == http.read(f"/schemas/guids/{guid}") and "Address" in theirs["schema"]
        assert http.read(f"/schemas/guids/{guid}/ids") == [{"context": ".imported.theirs", "id": 2}]
        assert http.read("/subjects/theirs-value/versions/latest")["id"] == 2
        for path in ("/schemas/ids/3", "/contexts/.imported.theirs/schemas/ids/3"):
            assert http.read(path) == http.read(path, subject="theirs-value") == "E40403"
        for name in ("theirs", "theirs~"):
            assert http.read(f"/subjects/:.imported.{name}:secret-value/versions/1") == "E40401"
        assert (
            http.register("theirs-value", '"int"') == http.ask("DELETE", "/subjects/theirs-value") == "E40301"
        )
        exporter.withdraw_export("orders", to="zeta/prod")
        assert http.read("/schemas/ids/2", subject="theirs-value") == "E40301"
        assert http.read(f"/schemas/guids/{guid}") == "E40403"
