"""`tests/features/data_rules/ways.py` lists each path of records; those of clients pass `topic_log_access`.

An import contract keeps the checks and the reader from other modules. It cannot see the methods that a
partition and its log offer, so this looks for their names.
"""

import ast
import re

import pytest

from tests.architecture.source import ROOT, Module, by_name, modules, select
from tests.features.data_rules.ways import NO_WAYS, SAMPLES, WAYS, kinds_in_the_code
from tests.features.tenants.isolation.routes import catalogue

SERVE_CLIENTS = ("rivven.api", "rivven.app.routes", "rivven.features", "rivven.http", "rivven.server")
HANDLE = "rivven.api.topic_log_access"
USE_A_LOG = {
    "rivven.features.bridges.record_comparison": "a bridge copies batches as a replica does",
    "rivven.features.bridges.fetcher": "a bridge copies batches as a replica does",
    "rivven.features.bridges.partition_mirror": "a bridge copies batches as a replica does",
    "rivven.features.bridges.schema_samples": "it returns only the schema ids that records name",
    "rivven.features.tiered_storage.backup.log_restore": "it writes logs before any client is served",
    "rivven.features.tiered_storage.compacted_download": "it only flushes a log that serves nobody yet",
    "rivven.features.erasure.bucket_objects": "it only drops cached pieces that an erasure has replaced",
    "rivven.features.tenants.audit.topics": "only the broker writes a tenant's audit topic",
}
"""The modules of features that bypass the handle, and why."""
HEAD_WRITER = {"rivven.features.tiered_storage.service": "part.writer"}
"""This attribute writes a partition's head object in the bucket, and no record."""
OF_A_LOG = {
    "writer",
    "tail_cache",
    "open_tail",
    "read_from",
    "read_from_disk",
    "append_internal",
    "append_replica",
}
OF_A_LOG |= {"replica_writer"}
CARRIERS = OF_A_LOG - {"writer", "replica_writer"} | {
    "TopicHandle",
    "TopicHandles",
    "RemoteReader",
    "dump_segment",
}
CARRIERS |= {"ProduceRequest", "FetchRequest", "ShareFetchRequest"}


def ways_around(module):
    """A reader may only be asked how many bytes there are, which it knows without reading a record."""
    attributes = module.of(ast.Attribute)
    counting = {node.value for node in attributes if node.attr == "bytes_available"}
    found = [node for node in attributes if node.attr in OF_A_LOG | {"reader"} and node not in counting]
    for node in module.of(ast.Call):
        match node:
            # A partition's `append` takes batch, header and time. A handle's also takes the partition.
            case ast.Call(ast.Attribute(attr="append"), given, named) if len(given) == 3 or named:
                found.append(node)
    found = [node for node in found if ast.unparse(node) != HEAD_WRITER.get(module.name)]
    return [f"{module.path}:{node.lineno}: {ast.unparse(node)}" for node in found]


def test_client_facing_modules_read_and_append_only_through_the_topic_handle():
    allowed = select(HANDLE, *USE_A_LOG)
    others = [each for name, each in select(*SERVE_CLIENTS).items() if name not in allowed]
    assert [way for module in others for way in ways_around(module)] == []
    assert [name for name, module in allowed.items() if not ways_around(module)] == []
    assert all(text in by_name()[name].text for name, text in HEAD_WRITER.items())


@pytest.mark.parametrize(
    "text",
    [
        "partition.append(batch, header, now_ms)",
        "partition.append(batch, header, now_ms, internal=True)",
        "partition.append_internal(batch, now_ms)",
        "partition.read_from(0, 1)",
        "reader = partition.log.reader",
        "log.reader.offset_for_timestamp(0, 1)",
        "log.replica_writer.append_replica(batches)",
    ],
)
def test_check_detects_record_access_that_bypasses_the_topic_handle(text):
    assert ways_around(Module("new", "new.py", text))


def carries_records(module):
    """It uses a log, a handle, the relay or a request with records, or is a client in `rivven connect`."""
    if module.name.startswith("rivven_connect."):
        return "confluent_kafka" in module.imports()
    if any(f"from rivven.http.relay.{name} import" in module.text for name in ("produce", "fetch")):
        return True
    if not any(word in module.text for word in (*CARRIERS, ".reader", ".writer.append")):
        return False  # Parsing all modules would take seconds.
    for node in module.of(ast.Name, ast.Attribute):
        match node:
            case ast.Name(name) | ast.Attribute(attr=name) if name in CARRIERS:
                return True
            case ast.Attribute(ast.Attribute(attr="log" | "remote"), "reader"):
                return True
            case ast.Attribute(ast.Name("log"), "reader") | ast.Attribute(
                ast.Attribute(attr="writer"), "append"
            ):
                return True
    return False


def apis_with_records():
    for module in select("rivven.protocol.messages").values():
        if "records(" in module.text:
            for node in module.tree.body:
                if isinstance(node, ast.ClassDef) and ".records(" in ast.unparse(node):
                    yield from (each.value.attr for each in node.keywords if each.arg == "api")


def routes_about_a_topic():
    for route in catalogue():
        row = route.row
        members = [name for model in (row.request, row.query) if model for name in model.model_fields]
        if {"topic", "cache"} & {*row.parameters, *members}:
            yield route.key


def test_every_api_and_route_that_may_carry_records_is_classified():
    inside = select("rivven.log", "rivven.protocol")
    found = {*apis_with_records(), *routes_about_a_topic()}
    found |= {each.name for each in modules() if each.name not in inside and carries_records(each)}
    texts = [*(way.code for way in WAYS.values()), *NO_WAYS.values()]
    listed = {name for text in texts if text for name in text.split(", ")}
    new, gone = sorted(found - listed), sorted(listed - found)
    assert not new, f"Add {new} to a way in tests/features/data_rules/ways.py, or to NO_WAYS with the reason."
    assert not gone, f"Remove {gone} from tests/features/data_rules/ways.py."


def test_each_kind_of_data_rule_has_a_test_sample():
    assert sorted(kinds_in_the_code()) == sorted(SAMPLES)


def test_manual_lists_exactly_the_known_limits_of_data_rules():
    section = (
        (ROOT / "docs/reference/data-rules.md")
        .read_text()
        .partition("## Ways in and out")[2]
        .split("\n## ")[0]
    )
    rows = re.findall(r"^\| ([^|]+) \| `([^|]+)` \|", section, re.MULTILINE)
    assert sorted(rows) == sorted((name, kind) for name, way in WAYS.items() for kind, _ in way.limits)
