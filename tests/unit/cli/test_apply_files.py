"""How `rivven apply` reads files. No broker is asked."""

from __future__ import annotations

import json
import re

import pytest

from rivven_cli.applying.files import read_entries
from rivven_cli.applying.topics import setting_text
from rivven_cli.exits import CommandFailed

TOPICS = "topics:\n  - name: no\n    partitions: 3\n  - name: 010\n  - name: 1e3\n"
STREAM = "apiVersion: felix.io/v1\nkind: Stream\nmetadata: {name: a}\nspec:\n"
USER = """apiVersion: kafka.strimzi.io/v1
kind: KafkaUser
metadata: {name: till, labels: {strimzi.io/cluster: main}}
"""
TOPIC = "apiVersion: kafka.strimzi.io/v1beta2\nkind: KafkaTopic\nmetadata: {name: %s}\nspec: {%s}\n---\n"
SECRET = """spec:
  authentication: {type: scram-sha-512, password: {valueFrom: {secretKeyRef: {name: %s, key: key}}}}
"""
ACL = "spec: {authentication: {type: tls}, authorization: {type: simple, acls: [%s]}}"


def read(tmp_path, content):
    file = tmp_path / "f.yaml"
    file.write_bytes(content if isinstance(content, bytes) else content.encode())
    return read_entries([file])


@pytest.mark.parametrize(
    "content",
    [
        TOPICS,
        "\ufeff" + TOPICS.replace("\n", "\r\n"),
        TOPICS.encode("utf-16"),
        "---\n# nothing\n---\n" + TOPICS.replace("  - name: 010", "---\ntopics:\n  - name: 010") + "---\n",
        json.dumps(
            {"topics": [{"name": "no", "partitions": 3}, {"name": "010"}, {"name": "1e3"}]}, indent="\t"
        ),
    ],
    ids=["plain", "windows", "utf-16", "documents", "json"],
)
def test_apply_command_reads_names_as_typed_however_the_file_is_saved(tmp_path, content):
    found = [(each.entry.name, each.entry.partitions) for each in read(tmp_path, content)]
    assert found == [("no", 3), ("010", None), ("1e3", None)]


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        *((empty, "is empty") for empty in ("", "# topics: []\n", "---\n", "{}", "\ufeff\r\n---\n---\n")),
        ("topics:\n", "line 1: topics needs a list"),
        ("topic: []", "did you mean topics?"),
        (
            "topics:\n  - name: a\n    partitons: 3\n",
            "line 3: there is no key 'partitons'; did you mean partitions?",
        ),
        ("topics:\n  - name: a\n    name: b\n", "line 3 column 5: the key 'name' is given twice"),
        ("topics:\n\t- name: a\n", "begins with a tab"),
        ("topics:\n  - name: true\n", "only in quotes"),
        ("topics:\n  - name: a\n    config:\n", "line 3: config has no value"),
        ("topics:\n  - name: a\n    partitions: many\n", "line 3: topics.partitions"),
        ("topics:\n  - partitions: 1\n", "topics.name: is required"),
        ("0: &0 x\n" + "".join(f"{n + 1}: &{n + 1} [{f'*{n}, ' * 9}]\n" for n in range(9)), "stand for more"),
        ("0: &0 x\n" + "".join(f"{n + 1}: &{n + 1} [*{n}]\n" for n in range(30)), "nested deeper"),
        pytest.param(f"a: &a {'x' * 100_000}\nb: [{'*a, ' * 300}]", "stand for more", id="long-alias"),
        ("topics: &a [*a]", "needs an anchor"),
        ("topics: &a []\n---\nusers: *a", "in the same document"),
        ("topics: [{<<: a}]", "<< takes a mapping"),
        ("x-only: &a {}", "there is no key 'x-only'"),
        ("caches: [{name: a}]", "line 1: apply does not manage caches; use `rivven cache create`"),
        ("tokens: []", "apply does not manage tokens; use `rivven auth token create`"),
        ("Transform: {}", "`rivven transform create`"),
        ("topics: [orders]", "topics: must be"),
        ("apiVersion: v1\nkind: List\nitems: []", "no items"),
        ("apiVersion: v1\nkind: Secret\nstringData: {password: Canary}", "--secrets DIR"),
        (USER + "spec:\n  template: {secret: {}}", "line 5: template has no meaning here"),
        (USER + "spec: {authentication: {type: oauth}}", "type: must be one of scram-sha-512, tls"),
        (USER + SECRET % "own", "DIR/own/key"),
        (USER + SECRET % "../own", "only letters"),
        (USER + ACL % "{resource: {type: topic}, operation: Read}", "needs a name"),
        (USER + ACL % "{resource: {type: cluster}}", "either operations or operation"),
        (USER.replace("till", "'*'"), "not the name of a user"),
        (USER + "---\n" + USER.replace("main", "test"), "clusters main and test"),
        (USER.replace("till", "a, annotations: {strimzi.io/managed: 'false'}"), "leave the document out"),
        ("- name: a\n", "must hold a mapping"),
        ("users: [{name: a, password: Canary-1}]", "use password_file or password_env"),
        (
            "apiVersion: felix.io/v1\nkind: ShardPlacement\n",
            "line 2: ShardPlacement has no meaning here: the",
        ),
        ("apiVersion: felix.io/v1\nkind: Broker\n", "a node registers itself"),
        ("apiVersion: kafka.strimzi.io/v1beta2\nkind: Stream\n", "the apiVersion felix.io/v1"),
        (STREAM + "  durability: ephemeral\n", "every topic is on disk"),
        (STREAM + "  retention: {time: 7}\n", "needs a unit"),
    ],
)
def test_apply_command_file_error_is_reported_with_its_location(tmp_path, content, reason):
    with pytest.raises(CommandFailed) as refused:
        read(tmp_path, content)
    assert reason in refused.value.reason
    assert "Canary" not in refused.value.reason


def test_apply_command_reads_a_directory_as_kubernetes_mounts_it(tmp_path):
    (tmp_path / "..data").mkdir()
    with pytest.raises(CommandFailed, match="holds no file"):
        read_entries([tmp_path])
    for name in ("b.json", "a.yml", ".a.yaml", "README.md"):
        (tmp_path / "..data" / name).write_text(json.dumps({"topics": [{"name": name}]}))
        (tmp_path / name).symlink_to(f"..data/{name}")
    assert [each.entry.name for each in read_entries([tmp_path])] == ["a.yml", "b.json"]


def test_apply_command_either_reads_subfolders_or_reports_them(tmp_path, capsys):
    (tmp_path / "team" / "deep").mkdir(parents=True)
    (tmp_path / "team" / "circle").symlink_to(tmp_path)
    (tmp_path / "a.yaml").write_text("topics: [{name: a}]")
    (tmp_path / "team" / "deep" / "b.yaml").write_text("topics: [{name: b}]")
    assert [each.entry.name for each in read_entries([tmp_path], recursive=True)] == ["a", "b"]
    assert not capsys.readouterr().err
    assert len(read_entries([tmp_path])) == 1
    assert f"{tmp_path / 'team'}; --recursive" in capsys.readouterr().err


def test_apply_command_treats_a_json_file_as_a_schema_only_if_an_entry_names_it(tmp_path):
    (tmp_path / "a.json").write_text('{"type": "object"}')
    with pytest.raises(CommandFailed, match="no key 'type'"):
        read_entries([tmp_path])
    (tmp_path / "b.yaml").write_text("schemas: [{subject: a, file: a.json}]")
    assert [each.section for each in read_entries([tmp_path])] == ["schemas"]


def test_apply_command_expands_yaml_aliases_and_explicit_keys_override_merged_ones(tmp_path):
    anchors = "x-a: &a {partitions: 3, replicas: 2}\nx-b: &b {<<: *a, partitions: 4}\n"
    found = read(tmp_path, anchors + "topics: [{name: a, replicas: 1, <<: *a}, {<<: [*b, *a], name: b}]")
    assert [(each.entry.partitions, each.entry.replicas) for each in found] == [(3, 1), (4, 2)]


def test_apply_command_reads_strimzi_resources_as_kubectl_prints_them(tmp_path):
    topic = {
        "apiVersion": "kafka.strimzi.io/v1beta2",
        "kind": "KafkaTopic",
        "metadata": {"name": "a", "namespace": "kafka", "uid": "1", "finalizers": ["f"], "labels": None},
        "spec": {"topicName": "A_b", "config": None},
        "status": {"topicId": "x"},
    }
    [found] = read(tmp_path, json.dumps({"apiVersion": "v1", "kind": "List", "items": [topic]}))
    assert (found.entry.name, found.entry.namespace) == ("A_b", None)


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        *((week, 604800000) for week in ("604800000.0", "604800000.", "6.048e8", "6.048E+08", "6048e5")),
        ("-1.0", -1),
        ("9007199254740993.0", 2**53 + 1),
        *((most, 2**63 - 1) for most in ("9.223372036854776e+18", "9223372036854776000")),
    ],
)
def test_apply_command_accepts_an_integer_written_as_a_float(tmp_path, written, meant):
    spec = f"partitions: 1.2e1, replicas: 3.0, config: {{retention.ms: {written}}}"
    [(_, topic, _, _)] = read(tmp_path, TOPIC % ("a", spec))
    assert (topic.partitions, topic.replicas) == (12, 3)
    assert setting_text("retention.ms", topic.config["retention.ms"]) == str(meant)


@pytest.mark.parametrize(
    "written", ["604800000.5", "1.5e+00", "1e-1", "1e19", "1e999999999", "9223372036854775808", "nan", ".inf"]
)
def test_apply_command_never_rounds_a_fractional_number(written):
    with pytest.raises(ValueError, match=r"retention\.ms: .*(is not a whole number|does not fit)"):
        setting_text("retention.ms", written)


def test_apply_command_skips_strimzi_documents_for_internal_topics(tmp_path, capsys):
    unmanaged = "consumer-offsets---84e7, annotations: {strimzi.io/managed: 'false'}"
    documents = [
        TOPIC % (unmanaged, "topicName: __consumer_offsets, config: {message.format.version: 2.8}"),
        TOPIC % ("__transaction_state", ""),
        TOPIC % ("store", "topicName: __strimzi_store_topic"),
        TOPIC % ("own", "topicName: __own"),
    ]
    assert [each.entry.name for each in read(tmp_path, "".join(documents))] == ["__own"]
    assert re.findall(r"skipped the KafkaTopic for (\w+)", capsys.readouterr().err) == [
        "__consumer_offsets",
        "__transaction_state",
        "__strimzi_store_topic",
    ]


def test_strimzi_kafka_user_maps_to_its_certificate_name_or_its_secret(tmp_path):
    acl = "{resource: {type: transactionalId, name: t*}, operation: DescribeConfigs, type: deny}"
    [(_, rule, _, _)] = read(tmp_path, USER + ACL % acl)
    assert (rule.principal, rule.resource, rule.pattern) == ("user:CN=till", "transactional-id:t*", "literal")
    assert (rule.actions, rule.permission) == (["DESCRIBE_CONFIGS"], "deny")
    (tmp_path / "f.yaml").write_text(USER + SECRET % "own")
    [user] = read_entries([tmp_path], secrets=tmp_path)
    assert user.entry.password_file == str(tmp_path / "own" / "key")


def test_apply_command_reads_json_files_with_any_character_escaped(tmp_path):
    name = "\U0001f600 \\ud83d\\ude00"
    [user] = read(tmp_path, json.dumps({"users": [{"name": name}]}))
    assert user.entry.name == name
