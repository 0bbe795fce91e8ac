"""Every way by which records enter or leave a topic, and every kind of rule.

`test_ways.py` drives each way under each kind. `tests/architecture/test_ways_of_records.py` holds this table
against the code and the manual. On a second axis, `test_ways.py` takes each way back under each guard.
"""

from typing import Literal, NamedTuple, get_args, get_origin

from msgspec.structs import fields

from rivven.rules.rule import DataRule

ON_READ, ON_WRITE = "MaskField when: read", "MaskField when: write"

_MASK = {"fields": ["card"], "key": "clear"}
SAMPLES = {
    ON_READ: _MASK | {"when": "read"},
    ON_WRITE: _MASK | {"when": "write", "mask_patterns": {"card": "{token}"}},
    "Validate action: reject": {"action": "reject"},
    "DetectPii mask": {"patterns": ["credit_card"], "actions": [{"type": "mask", "severity": "high"}]},
    "DetectPii reject": {"patterns": ["credit_card"], "actions": [{"type": "reject", "severity": "high"}]},
}
"""For each kind, the `config` of a rule that must keep a card number from a reader without `unmask`."""


def kinds_in_the_code():
    """Each type of rule, with each choice of what it does, except for mere warnings."""
    [types] = [get_args(field.type) for field in fields(DataRule) if field.name == "config"]
    for kind in types:
        choices = []
        for field in fields(kind):
            if field.name in ("when", "action") and get_origin(field.type) is Literal:
                choices += [f" {field.name}: {choice}" for choice in get_args(field.type)]
            elif field.name == "actions":
                choices += [f" {choice}" for choice in get_args(fields(get_args(field.type)[0])[0].type)]
        yield from (kind.__name__ + choice for choice in choices or [""] if not choice.endswith("warn"))


class Way(NamedTuple):
    code: str = ""
    """The modules, Kafka APIs and routes that make it, separated by commas."""
    limits: tuple[tuple[str, str], ...] = ()
    """The kinds that do not hold here, each with words by which a command tells the operator."""


WAYS = {
    "produce": Way("PRODUCE, rivven.api.fast_paths, rivven.api.produce, rivven.api.produce_fast_path"),
    "transaction": Way(),
    "console produce": Way("rivven.http.console.records, POST /console/api/topics/{topic}/messages"),
    "cache put": Way("PUT /v1/caches/{cache}/{key}, DELETE /v1/caches/{cache}/{key}"),
    "http batch": Way("rivven.features.rest.produce, POST /rest/topics/{topic}"),
    "http value": Way("POST /rest/topics/{topic}/records"),
    "transform output": Way("rivven_connect.transform_loop"),
    "source": Way(
        "rivven_connect.postgres.capture, rivven_connect.postgres.outbox, rivven_connect.postgres.source"
    ),
    "bridge in": Way(
        "rivven.features.bridges.record_comparison, rivven.features.bridges.partition_mirror,"
        " rivven.features.bridges.fetcher"
    ),
    "bridge in, with the same rule at the source": Way(limits=((ON_WRITE, "stored before that rule"),)),
    "dead letter in": Way(),
    "console forced redrive": Way(
        "rivven.http.console.dead_letters, POST /console/api/group/redrive,"
        " POST /console/api/group/redrive/plan"
    ),
    "fetch": Way("FETCH, rivven.api.fetch, rivven.api.fetch_sessions, rivven.api.fetch_fast_path"),
    "share group": Way(
        "SHARE_FETCH, rivven.api.share.record_acquisition, rivven.api.share.fetch,"
        " rivven.api.share.partition_reader, rivven.api.share.api_table_rows"
    ),
    "delayed job": Way(),
    "retried job": Way(),
    "dead letter out": Way("rivven.features.dead_letters.sender"),
    "console search": Way("rivven.http.console.messages, POST /console/api/topics/{topic}/search"),
    "console view as": Way("POST /console/api/topics/{topic}/search-as"),
    "cache get": Way(
        "rivven.features.caches.service, rivven.features.caches.index, GET /v1/caches/{cache}/{key}"
    ),
    "http read": Way("rivven.features.rest.read, GET /rest/topics/{topic}/records"),
    "rules test": Way("rivven.features.data_rules.record_sampling, POST /v1/rules/test"),
    "rules scan": Way("rivven.features.data_rules.pii_search, GET /v1/rules/scan/{topic}"),
    "transform input": Way(),
    "import": Way("POST /v1/exports"),
    "bridge out": Way("rivven.features.bridges.serving.bridge_admission"),
    "log dump": Way("rivven_cli.commands.log", ((ON_READ, "masks on read do not apply"),)),
    "fetch from the bucket": Way("rivven.remote.remote_log"),
    "objects in the bucket": Way(
        "rivven.remote.upload_source", ((ON_READ, "goes to the bucket unencrypted"),)
    ),
    "restore": Way("rivven.features.tiered_storage.backup.log_restore"),
    "undone deletion": Way("POST /v1/deleted-topics/{topic}/restore"),
}

WAYS_BACK = ("undo", "undo under another name", "restore from the bucket", "redrive", "console redrive")
"""What brings records back. Afterwards, each of the `GUARDS` must hold as it did before."""

GUARDS = (
    "denial",
    "mask on read",
    "scope of a token",
    "revocation",
    "tombstone",
    "trim",
    "shredding",
    "erasure",
)
"""What keeps a reader from a record that is stored already, or erases it."""

NO_WAYS = {
    "All ways of clients pass through it.": "rivven.api.topic_log_access",
    "They only connect the parts.": "rivven.app.handlers, rivven.app.services, rivven.app.share_groups,"
    " rivven.api.handler_catalogue, rivven.cluster.partition",
    "They look at sizes, offsets and times.": "rivven.api.offsets, rivven.api.throttling, rivven.api.tracing,"
    " rivven.cluster.tiering.remote_log_view",
    "They copy between replicas; test_canary_in_a_cluster.py reads from those.": (
        "rivven.cluster.replication.follower_reads, rivven.cluster.replication.fetcher,"
        " rivven.cluster.replication.leader, rivven.cluster.replication.follower_truncation,"
        " rivven.cluster.replication.replica"
    ),
    "No rule covers the broker's own topics.": "rivven.app.audit.audit_relay, rivven.app.audit.auditing,"
    " rivven.features.tenants.audit.topics,"
    " rivven.audit.topic_sink, rivven.shards.index_writer, rivven.shards.journal, rivven.shards.loader,"
    " rivven.shards.leader_term",
    "It reads only a source's position, and writes nothing.": "rivven_connect.postgres.dry_run",
    "It reads only a topic's id, offsets, settings and masks.": "rivven_connect.postgres.topic_states",
    "It gives only the names of fields that its caller can read.": "GET /console/api/topics/{topic}/rules",
    "It gives only the partitions of a key that its caller can read.": "rivven.http.console.key_partition",
    "It gives only the schema ids that records name.": "rivven.features.bridges.schema_samples",
    "It only removes records, and serves none.": "rivven.features.erasure.bucket_objects",
    "It only sends its callers' Produce and Fetch.": "rivven.http.relay.produce, rivven.http.relay.fetch",
    "It only reports where a posted record was stored.": "rivven.features.rest.offsets",
    "It is an ordinary client.": "rivven_cli.bench.simulated_clients",
    "They name a topic, and neither take nor give a record.": (
        "POST /v1/cluster/elections, POST /v1/cluster/topics/{topic}/replicas, POST /v1/keys/start-over,"
        " POST /v1/keys/reencrypt, POST /v1/keys/shred, POST /v1/remote/verify, GET /v1/topics/{topic}/tiers,"
        " DELETE /v1/exports/{topic}/{to_tenant}/{to_namespace}, GET /console/api/topics/{topic},"
        " PATCH /console/api/topics/{topic}, DELETE /console/api/topics/{topic},"
        " PUT /console/api/topics/{topic}/partitions, GET /console/api/topics/{topic}/messages/plan,"
        " GET /console/api/topics/{topic}/settings/plan, GET /console/api/topics/{topic}/deletion/plan,"
        " DELETE /console/api/topics/{topic}/messages, GET /console/api/partitions,"
        " POST /v1/deleted-topics/{topic}/purge, GET /v1/topics/{topic}/masks,"
        " GET /v1/topics/{topic}, PATCH /v1/topics/{topic}, DELETE /v1/topics/{topic},"
        " PUT /v1/groups/{id}/start-offsets, GET /v1/topics/{topic}/erasure,"
        " GET /v1/groups/{id}/held-letters/{topic}, PUT /v1/groups/{id}/held-letters/{topic},"
        " GET /v1/topics/{topic}/affected-jobs,"
        " GET /console/api/groups, GET /console/api/group/plan, PUT /console/api/group/offsets"
    ),
}
"""Code that looks like a way, by the reason why it is none."""
