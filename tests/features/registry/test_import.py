"""`rivven schema import`: from one broker into a cluster, and from other registries into namespaces."""

import json
import sys
import threading
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import urlsplit

import pytest
from confluent_kafka.schema_registry import header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf.message_factory import GetMessageClass

from rivven.schemas.protobuf.files import load
from rivven.schemas.schema import PROTOBUF, SchemaSource
from rivven_client.formats.registry import RegistryApi
from rivven_client.profile import Profile
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import execute
from tests.shipped.registry import RegistryHttp, confluent_client
from tests.shipped.tenants import make_tenant, rivven_as

pytestmark = pytest.mark.slow

MONEY = 'syntax = "proto3"; package shop; message Money { int64 cents = 1; }'
ORDER = 'syntax = "proto3"; import "z/money.proto"; message Other {} message Order { shop.Money total = 1; }'
DIES_AT_THE_THIRD = """
import os, sys
from rivven_cli.entry import main
from rivven_client.formats.registry import RegistryApi
register, turns = RegistryApi.register, iter([False, False, True])
RegistryApi.register = lambda *given: os.kill(os.getpid(), 9) if next(turns) else register(*given)
main()
"""


def avro(*names):
    fields = [{"name": name, "type": "string", "default": ""} for name in names]
    return json.dumps({"type": "record", "name": "User", "fields": fields}, indent=1)


def registry_of(broker, account=None):
    account = account or broker.admin
    login = {"sasl.username": account.user, "sasl.password": account.password}
    return RegistryApi(
        Profile("test", {"ssl.ca.location": str(broker.pki.ca), **login}, broker.admin_url()), 60
    )


@pytest.fixture
def confluent():
    with ExitStack() as clients:
        yield lambda broker: clients.enter_context(confluent_client(broker))


def contents(registry):
    """All that a registry shows, but for the times."""
    versions = {
        (subject, number): {**registry.version(subject, number, deleted=True), "ts": None}
        for subject in registry.subjects(":*:", deleted=True)
        for number in registry.versions(subject, deleted=True)
    }
    live = {subject: registry.versions(subject) for subject in registry.subjects(":*:")}
    return versions, live, [registry.setting("config", scope) for scope in (None, ":.eu:", *live)]


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("old")) as broker:
        registry = registry_of(broker)
        registry.register("scrap", {"schema": '"int"'})
        registry.remove("scrap", permanent=True)  # The ids and versions have gaps.
        for names in "a", "ab", "abc":
            registry.register("users-value", {"schema": avro(*names)})
        registry.remove("users-value", 1, permanent=True)
        registry.remove("users-value", 2)
        registry.register("gone/for now", {"schema": '"long"', "metadata": {"properties": {"owner": "ops"}}})
        registry.remove("gone/for now")
        registry.register(":.eu:z-address", {"schema": '{"type": "string"}', "schemaType": "JSON"})
        needed = [{"name": "address", "subject": "z-address", "version": 1}]
        registry.register(
            ":.eu:people", {"schema": '{"$ref": "address"}', "schemaType": "JSON", "references": needed}
        )
        for scope, level in (None, "BACKWARD_TRANSITIVE"), (":.eu:", "NONE"), ("users-value", "FULL"):
            registry.change_setting("config", scope, {"compatibility": level})
        (broker.directory / "password").write_text(broker.admin.password + "\n")
        yield broker


def import_from(broker):
    source = ["--from", f"{broker.admin_url()}/registry", "--from-ca", broker.pki.ca]
    login = ["--from-user", broker.admin.user, "--from-password-file", broker.directory / "password"]
    return ["schema", "import", *source, *login, "-o", "json"]


@pytest.mark.cluster
def test_killed_schema_import_resumes_and_old_records_decode_on_every_node(old, confluent, tmp_path):
    pool = load(SchemaSource(PROTOBUF, ORDER, (("z/money.proto", MONEY),))).pool
    order = GetMessageClass(pool.FindMessageTypeByName("Order"))(total={"cents": 5})
    orders, users = (SerializationContext(name, MessageField.VALUE, []) for name in ("orders", "users"))
    old_order = ProtobufSerializer(type(order), confluent(old))(order, orders)
    by_guid = {"schema.id.serializer": header_schema_id_serializer}
    old_user = AvroSerializer(confluent(old), avro(*"abc"), conf=by_guid)(
        {"a": "1", "b": "2", "c": "3"}, users
    )
    deleted_id = registry_of(old).version("users-value", 2, deleted=True)["id"]
    older_user = b"\0" + deleted_id.to_bytes(4) + b"\2x\2y"
    expected = contents(registry_of(old))
    with ShippedCluster(tmp_path) as cluster:
        node, new = cluster[cluster.running[1]], registry_of(cluster[cluster.running[1]])
        new.change_setting("mode", "users-value", {"mode": "READWRITE"})
        assert json.loads(rivven_as(node, None, *import_from(old), "--dry-run").stdout)["copied"] == len(
            expected[0]
        )
        assert new.subjects(deleted=True) == []
        target = ["--command-config", node.directory / "command.properties", "--admin-url", node.admin_url()]
        killed = execute(
            [sys.executable, "-c", DIES_AT_THE_THIRD, *target, "--timeout", "60", *import_from(old)]
        )
        assert (killed.returncode, new.setting("mode")) == (-9, {"mode": "IMPORT"}), killed.stderr
        for copied in len(expected[0]) - 2, 0:
            done = rivven_as(node, None, *import_from(old))
            assert done.returncode == 0, done.stderr
            assert json.loads(done.stdout)["copied"] == copied
        assert new.setting("mode") == new.get("/registry/mode/users-value") == {"mode": "READWRITE"}
        for key in cluster.running:
            cluster.until(lambda key=key: registry_of(cluster[key]).setting("mode") == {"mode": "READWRITE"})
            assert contents(registry_of(cluster[key])) == expected
            client = confluent(cluster[key])
            assert ProtobufDeserializer(type(order), {}, client)(old_order, orders) == order
            assert AvroDeserializer(client)(old_user, users) == {"a": "1", "b": "2", "c": "3"}
            plain = SerializationContext("users", MessageField.VALUE)
            assert AvroDeserializer(client)(older_user, plain) == {"a": "x", "b": "y"}
        assert new.register("fresh", {"schema": '"float"'})["id"] > max(
            each["id"] for each in expected[0].values()
        )


def test_schema_import_reserves_deleted_ids_and_copies_or_names_every_setting(old, tmp_path):
    giver, taker = (make_tenant(old, name).account() for name in ("giver", "taker"))
    theirs, ours = registry_of(old, giver), registry_of(old, taker)
    for context in ("", ":.eu:"):
        theirs.register(f"{context}users-value", {"schema": avro("a")})
        theirs.register(f"{context}scrap", {"schema": '"int"'})
        theirs.remove(f"{context}scrap", permanent=True)
    settings = {
        None: {"normalize": True},
        "users-value": {"normalize": False, "validateNewSchemas": False},
        "people-value": {"alias": "users-value"},
    }
    for scope, own in settings.items():
        theirs.change_setting("config", scope, own)
    theirs.change_setting("mode", "users-value", {"mode": "READONLY"})
    (password := tmp_path / "password").write_text(giver.password)
    password.chmod(0o600)
    words = [*import_from(old)[:6], "--from-user", giver.user, "--from-password-file", password, "-o", "json"]
    for copied in (2, 0):
        done = rivven_as(old, taker, *words)
        assert done.returncode == 0, done.stderr
        facts = json.loads(done.stdout)
        [note] = facts["not_copied"]
        assert facts["copied"] == copied and "users-value is in the mode READONLY" in note
        assert "READONLY" in done.stderr
    assert [ours.setting("config", each) for each in settings] == [
        theirs.setting("config", each) for each in settings
    ]
    assert ours.version("people-value", 1)["subject"] == "users-value"
    first = theirs.version("users-value", 1)["id"]
    for context, following in (("", first + 4), (":.eu:", first + 5)):
        assert ours.register(f"{context}fresh", {"schema": '"long"'})["id"] == following


def test_schema_import_leaves_a_conflicting_target_registry_unchanged(old):
    account = make_tenant(old, "busy").account()
    registry = registry_of(old, account)
    with RegistryHttp(old, account) as http:
        for number, kind in enumerate(("int", "float", "double"), 1):
            http.import_schema(f"own-{kind}", f'"{kind}"', number)
    registry.change_setting("config", "users-value", {"compatibility": "NONE"})
    registry.change_setting("mode", ":.eu:", {"mode": "READONLY"})
    before = contents(registry)
    done = rivven_as(old, account, *import_from(old))
    assert done.returncode == 14
    for conflict in (
        "the id 3 of version 2 of users-value is that of another schema",
        "users-value has another compatibilityLevel",
        "the registry has another compatibilityLevel",
        ":.eu: is in the mode READONLY",
    ):
        assert conflict in done.stderr
    assert "compatibilityLevel" not in rivven_as(old, account, *import_from(old), "--keep-settings").stderr
    assert (contents(registry), registry.setting("mode")) == (before, {"mode": "READWRITE"})


@contextmanager
def plain_registry(answers):
    """A registry without logins, contexts, GUIDs and settings, whose 404 is a page."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            answer = answers.get(urlsplit(self.path).path.removeprefix("/apis/v7"))
            self.send_response(404 if answer is None or "Authorization" in self.headers else 200)
            self.end_headers()
            self.wfile.write(b"<html>" if answer is None else json.dumps(answer).encode())

        def log_message(self, *_):
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/apis/v7/"
        finally:
            server.shutdown()


def test_schema_import_names_a_refused_schema_and_copies_the_others(old):
    account = make_tenant(old, "empty").account()
    registry = registry_of(old, account)
    answers = {
        "/subjects": ["bad", "good"],
        "/subjects/bad/versions": [1],
        "/subjects/bad/versions/1": {"id": 7, "schema": '"nothing"'},
        "/subjects/good/versions": [4],
        "/subjects/good/versions/4": {"id": 90, "schema": avro("a")},
    }
    with plain_registry(answers) as url:
        done = rivven_as(old, account, "schema", "import", "--from", url)
        assert (done.returncode, "version 1 of bad" in done.stderr) == (16, True), done.stderr
        assert (registry.version("good", 4)["id"], registry.setting("mode")) == (90, {"mode": "READWRITE"})
        answers["/subjects/bad/versions/1"]["schema"] = '"null"'
        registry.change_setting("mode", None, {"mode": "IMPORT"}, force=True)
        done = rivven_as(old, account, "schema", "import", "--from", url)
        assert done.stdout.startswith("Copied 1 of 2 versions"), done.stderr
        assert "does not tell the highest id" in done.stderr and "does not list its aliases" in done.stderr
        assert registry.setting("mode") == {"mode": "IMPORT"}
        answers["/subjects/good/versions/4"] = ["no version"]
        assert "does not answer as" in rivven_as(old, account, "schema", "import", "--from", url).stderr


def test_schema_import_sends_the_source_only_its_own_login_over_verified_tls(old):
    url, login = f"{old.admin_url()}/registry", import_from(old)[6:10]
    for words, code, said in (
        (["--from", url.replace("//", "//ann:hush@")], 2, "takes no login"),
        (["--from", url.replace("https", "http"), *login], 2, "https://"),
        (["--from", url, *login], 11, "the source"),
        (["--from", url, "--from-ca", old.pki.ca], 11, "the source"),
    ):
        done = rivven_as(old, None, "schema", "import", *words)
        assert (done.returncode, said in done.stderr, "hush" in done.stderr) == (code, True, False), (
            done.stderr
        )
