"""The page of limits names every limit that refuses something, and every setting it names exists."""

from __future__ import annotations

import re
from fnmatch import fnmatch

import pytest

from tests.unit.app.limits import limits_of_the_code
from tools.pages.configuration import configuration_page
from tools.pages.limits import LIMITS, POOLS, Limit, described_in, value_of

ROWS = [limit for limits in (*LIMITS.values(), *POOLS.values()) for limit in limits]

REFUSES_NOBODY = {
    "log.*": "how work on files is cut into pieces",
    "workers.jobs:FRAME_BYTES_MAX": "above the largest batch, however it is compressed",
    "records.*": "how work on records is cut into pieces",
    "machine.*": "how journals are written",
    "server.*": "buffers and times of a connection",
    "peers.outgoing_connections:PAUSE_MAX_S": "the pause before a node is dialled again",
    "peers.outgoing_connections:QUEUED_BYTES_MAX": "messages that await a connection; Raft resends them",
    "peers.outgoing_connections:QUEUED_CASTS_MAX": "messages that await a connection; Raft resends them",
    "peers.refused_logins:REPORTS_MAX": "what is left out of the log, which says so",
    "telemetry.*": "what is cut or dropped from logs and metrics, and says so",
    "testing.*": "for tests",
    "audit.*": "what is cut from an event, and says so; batches, times and memory",
    "*SECONDS*": "a time, after which something is tried again or given up",
    "*SHOWN*": "how much of a list a message repeats",
    "*LISTED*": "how much of a list a report repeats",
    "*PROBLEMS*": "how many reasons one message has",
    "*FINDINGS*": "how many findings one report has",
    "*REMEMBERED*": "a cache: what was used longest ago is forgotten",
    "*ANSWERS*": "a cache: what was used longest ago is forgotten",
    "*KNOWN_MAX": "a cache: what was used longest ago is forgotten",
    "*WAITING*": "a queue: who comes when it is full is told to come again",
    "api.*": "how much of an answer or a message one turn makes",
    "schemas.json.comparison:_BREACHES_MAX": "how many reasons one message has",
    "schemas.avro.compatibility:MESSAGES_MAX": "how many reasons one message has",
    "schemas.avro.compatibility:_PATH_LENGTH_MAX": "how much of a field's path a message has",
    "rules.walk_avro:*POINTER*": "how much of a field's path a message has",
    "rules.connect_envelopes:_KEPT_BYTES_MAX": "how many schemas are remembered; others are parsed again",
    "rules.check_json:*": "how far a look for warnings goes",
    "rules.field_paths:*": "how far a look for warnings goes",
    "rules.unmatched_fields:*": "how far a look for warnings goes",
    "rules.pii_addresses:_USER_AGENT_BYTES_MAX": "how far the context of a finding is read",
    "rules.pii_phones:_DIGITS_MAX": "the length of a telephone number in E.164",
    "schemas.json.patterns:_UNROLLED_MAX": "which engine runs a pattern",
    "app.*": "files and work of the broker's own",
    "core.allocator:_M_ARENA_MAX": "the number of a setting of glibc",
    "core.watched_directories*": "what is believed of the system's own files",
    "core.watched_files*": "what is believed of a directory that is watched",
    "features.erasure.schedule:HOLD_MS_MAX": "how long an order is put off after a start",
    "core.permission_actions:*": "within permissions, whose rows are on the page",
    "http.*": "told by the API's document; of too many connections the oldest idle one ends",
    "identity.*": "memory, caches, and what is believed of keys and files of the broker's own",
    "rights.*": "memory, caches, and what is believed of keys and files of the broker's own",
    "keys.*": "memory, caches, and what is believed of keys and files of the broker's own",
    "tls.*": "memory, caches, and what is believed of keys and files of the broker's own",
    "core.private_files:*": "memory, caches, and what is believed of keys and files of the broker's own",
    "cluster.metadata.*:*_ONCE_MAX": "how much one command clears away",
    "cluster.metadata.revocations:FORGOTTEN_PER_COMMAND_MAX": "how much one command clears away",
    "cluster.metadata.key_operations:FINISHED_BYTES_MAX": "older certificates stay in the key stores",
    "core.agreed_clock:OFFSET_MS_MAX": "when a node uses the time of the others",
    "cluster.replication.follower_reads:SHARED_BYTES_MAX": "how much copying is under way at once",
    "cluster.replication.follower_reads:IN_STEP_BYTES_MAX": "how much copying is under way at once",
    "cluster.replication.leader:COLD_READS_MAX": "how much copying is under way at once",
    "cluster.replication.service:TRUNCATIONS_MAX": "how much copying is under way at once",
    "cluster.metadata.soft_delete:FORMER_NAMES_MAX": "how many deletions of one topic are remembered",
    "cluster.metadata.tokens:USES_MAX": "how many uses one command notes",
    "cluster.metadata.identifiers:PRODUCER_ID*": "ids the broker reserves for itself",
    "remote.store:*": "how many uploads are under way at once, and what is believed of the bucket",
    "remote.manifest:MANIFEST_BYTES_MAX": "what is believed of the bucket",
    "remote.manifest_reader:ATTEMPTS_MAX": "how often a write is repeated at once",
    "features.tiered_storage.bucket_fencing:ATTEMPTS_MAX": "how often a write is repeated at once",
    "features.tiered_storage.backup.writer:NAMED_MAX": "how much of a list a log line repeats",
    "features.tiered_storage.backup.restore:NAMED_MAX": "how much of a list a message repeats",
    "features.bridges.batches:*": "numbers of the record format",
    "features.data_rules.enforcer:*": "how work is divided between the loop and the workers",
    "features.data_rules.rule_engine_jobs:KEPT_BYTES_MAX": "what a worker caches",
    "features.data_rules.rule_validation:*": "how far the search for warnings goes",
    "features.data_rules.unmatched_mask_warnings:*": "how far the search for warnings goes",
    "features.data_rules.record_sampling:FETCHES_MAX": "how many fetches one sample takes",
    "features.registry.console:*": "how many schemas one console search loads",
    "features.registry.record_codec:_LACKING_MAX": "how many schemas one console search loads",
    "features.tenants.audit.writer:OPERATOR_EVENTS_MAX": "room in a trail, reserved for the operator",
    "features.tenants.issuer_guard:*": "how many fetches begin, and how many addresses each tries",
    "features.tenants.token_exchange:NAMESPACES_COMPARED_MAX": "how many namespaces one exchange compares",
    "features.tenants.usage.cpu_shares:*": "factors of the calculation",
    "features.tiered_storage.backup.backlog:STEPS_MAX": "how finely the age of a backup is known",
    "features.tiered_storage.backup.object_format:OBJECT_BYTES_MAX": "above the metadata's own limits",
    "groups.groups:INT64_MAX": "a number of the protocol",
    "shards.journal:BATCH_BYTES_MAX": "how offsets are written",
    "shards.journal:GATHERED_BYTES_MAX": "how offsets are written",
    "cluster.membership.metadata_log:REPEATS_MAX": "how often a node repeats a command of its own accord",
    "config.load:KAFKA_SETTINGS_MAX": "how many settings get advice in one report",
    "config.settings:*": "numbers of the protocol",
    "protocol.*:MAX_UVARINT": "a number of the protocol",
    "protocol.buffers:*": "memory kept for the next request",
    "protocol.connection:*": "defaults of settings whose rows are on the page",
}
"""Constants that are on no page, by pattern of ``module:NAME``, and why."""


def test_every_limit_that_refuses_requests_is_on_the_limits_page() -> None:
    known = limits_of_the_code()
    named = {limit.source for limit in ROWS if ":" in limit.source}
    # Fields of settings, and two sizes of pools that nobody is refused for, are not named like limits.
    constants = {source for source in named if not re.search(r"^rivven_(keys|shared)\.|:\w+\.", source)}
    assert constants - known == {"core.time_slices:TURN_SECONDS", "workers.pool:OPENER_THREADS"}
    missing = {
        item for item in known - named if not any(fnmatch(item, pattern) for pattern in REFUSES_NOBODY)
    }
    assert not missing, "describe them as CONTRIBUTING.md shows, or say why they refuse nobody"
    assert [pattern for pattern in REFUSES_NOBODY if not any(fnmatch(item, pattern) for item in known)] == []


def test_limits_page_lists_each_limit_once_and_its_settings_exist() -> None:
    assert len({limit.what for limit in ROWS}) == len({limit.source for limit in ROWS}) == len(ROWS)
    page = configuration_page()
    for limit in ROWS:
        assert value_of(limit) > 0 and limit.refusal
        if limit.setting and limit.setting != "listeners":
            assert f"`{limit.setting}`" in page, limit.setting


def test_limit_description_is_parsed_from_a_constant_a_field_and_a_setting() -> None:
    text = '''
KEY_MAX = 1
"""Why it is so.

Limit (Tokens): a key, in bytes. Refusal: 422.
"""
class Config:
    size: int = 2
    """Pool (Workers): jobs. Refusal: they
    wait. Setting: jobs.size. Share: all. Kept in: a.b, c."""
SETTINGS = (
    # Limit (Avro): a name.
    # Refusal: 413.
    Setting(name="name.max"),
)
'''
    assert described_in("m", text) == [
        Limit("m:KEY_MAX", "Limit", "Tokens", "a key", "bytes", "422", "", "", ""),
        Limit("m:Config.size", "Pool", "Workers", "jobs", "", "they wait", "jobs.size", "all", "a.b c"),
        Limit("name.max", "Limit", "Avro", "a name", "", "413", "", "", ""),
    ]


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ('A_MAX = 1\n"""Limit (Tokens): a key."""', "has not the form"),
        ('A_MAX = 1\n"""Limit (Tokens): a key. Refusal: 422. Why it is so."""', "has not the form"),
        ('A_MAX = 1\n"""Pool (Workers): jobs. Refusal: 422."""', "has not the form"),
        ('A_MAX = 1\n"""Limit (Token): a key. Refusal: 422."""', "is not one of"),
        ("# Limit (Tokens): a key. Refusal: 422.\nA_MAX = 1", "belongs to no constant"),
    ],
)
def test_malformed_limit_description_is_reported_and_not_skipped(text: str, problem: str) -> None:
    with pytest.raises(ValueError, match=problem):
        described_in("m", text)
