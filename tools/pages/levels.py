"""The table of cluster levels in docs/reference/cluster-levels.md. `tools/write_docs.py` writes it.

The source gives each feature's level, as a constant `..._LEVEL` beside the code that it guards. `FEATURES`
says what the constant means to an operator. A constant without a feature is an error, and so is the
reverse, so the table can neither omit a feature nor give it a wrong level.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

BROKER: Final = Path(__file__).resolve().parents[2] / "rivven"


class Feature(NamedTuple):
    """A row of the table. Its links start at docs/reference."""

    constants: str
    """The constants that guard the feature, separated by spaces."""
    adds: str
    below: str = ""
    """What happens below the level, unless the feature is refused with `UNSUPPORTED_VERSION`."""


FEATURES: Final = (
    Feature(
        "CONSUMER_GROUPS_LEVEL",
        "the [new group protocol](../use/consumer-groups.md#the-new-group-protocol), "
        "[share groups](../use/share-groups.md), settings of groups",
    ),
    Feature(
        "TRANSACTIONS_LEVEL",
        "[transactions](../use/transactions.md)",
        "`TRANSACTIONAL_ID_AUTHORIZATION_FAILED`, which clients do not retry",
    ),
    Feature("HOST_RANGES_LEVEL", "[address ranges](authorization.md#address-ranges) in ACLs"),
    Feature(
        "SPELLINGS_LEVEL",
        "[revocations](../secure/authentication-runbooks.md#runbook-a-jwt-has-leaked) by a user's name",
        "older nodes match only the `sub` claim",
    ),
    Feature("STREAMS_GROUPS_LEVEL", "[Streams groups](../use/streams-groups.md)"),
    Feature("CLIENT_METRICS_LEVEL", "[metrics of clients](../operate/monitoring.md#metrics-of-clients)"),
    Feature("PROCESSES_LEVEL", "[several processes](../operate/processes.md)", "the node exits with code 17"),
    Feature("TENANTS_LEVEL", "[tenants](../operate/tenants.md)"),
    Feature("SUBJECTS_LEVEL", "[schemas](../use/schemas.md)"),
    Feature("DATA_RULES_LEVEL", "[data rules](../secure/masking.md)"),
    Feature("THROTTLE_LEVEL", "[throttles](../operate/throttles.md)"),
    Feature("MARKS_LEVEL", "named sets of [`rivven apply`](../operate/apply.md#removing-things)"),
    Feature("WASM_LEVEL", "[Wasm modules](../secure/wasm-modules.md) and [transforms](../use/transforms.md)"),
    Feature("REGIONS_LEVEL", "[regions](../operate/regions.md)"),
    Feature("BRIDGES_LEVEL", "[bridges](../operate/bridges.md)"),
    Feature(
        "TIERS_LEVEL FOLDERS_LEVEL REMOTE_KEYS_LEVEL",
        "[tiered storage](../operate/tiered-storage.md) "
        "and [backups in a bucket](../operate/backup.md#back-up-to-a-bucket)",
    ),
    Feature(
        "FENCE_LEVEL",
        "[fencing](bucket.md#old-copies-and-clones) of the bucket",
        "a clone of the cluster can overwrite and delete objects",
    ),
    Feature(
        "LEFT_TOKENS_LEVEL",
        "the return from a [mistyped prefix](bucket.md#old-copies-and-clones)",
        "the cluster is fenced as if it were an old copy",
    ),
    Feature(
        "PLACEMENT_LEVEL",
        "[transforms](../use/transforms.md#deployments) that partition by `murmur2`, "
        "and count `--start latest` from `create`",
        "they partition by `crc32`, and count from their first start",
    ),
    Feature("PROTECTION_LEVEL", "[`deletion.protection`](../use/topics.md#protect-a-topic-from-deletion)"),
    Feature(
        "SOFT_DELETE_LEVEL",
        "a [grace period](../use/topics.md#undo-a-deletion) for deleted topics",
        "deletions are refused where a grace period is set",
    ),
    Feature(
        "GAPS_LEVEL",
        "[accepted gaps](../operate/bridges.md#go-on-after-a-stop) and checkpoints of mirrors",
        "an idle compacted mirror may stop after a restart",
    ),
    Feature(
        "SOURCES_LEVEL",
        "the states of [sources](../use/postgres.md) in commands, metrics and the console",
        "a source still runs",
    ),
    Feature(
        "DEAD_LETTERS_LEVEL",
        "[dead letters](../use/dead-letters.md) and the other "
        "[settings](configuration.md#group-settings) that Kafka 4.4 adds for groups and topics",
    ),
    Feature(
        "DEAD_LETTERS_LEVEL",
        "[dynamic values](configuration.md#broker-settings) for the limits on connections, "
        "the expiry of producers and the cleaner's memory",
    ),
    Feature(
        "ERASURE_LEVEL ERASE_RIGHT_LEVEL",
        "[erasure of single records](../secure/erasure.md): "
        "`erasure.enable`, the permission `erase`, and orders",
    ),
    Feature(
        "INTERNAL_REPLICAS_LEVEL",
        "[internal topics](cluster.md#internal-topics) that follow the voters",
        "they get three replicas",
    ),
    Feature(
        "RACK_SPREAD_LEVEL",
        "[internal topics](cluster.md#internal-topics) spread to new racks by themselves",
        "`rivven cluster rebalance` spreads them",
    ),
    Feature(
        "MOVE_ORIGINS_LEVEL",
        "a [reverted move](cluster.md#draining) restores the preferred leader, "
        "and `drain --undo` tells the drain's moves from others",
        "it reverts every manual move that only takes replicas off drained nodes",
    ),
    Feature(
        "REJECTIONS_LEVEL",
        "a [rejected node](../operate/cluster.md#join-with-approval) exits",
        "it asks again until you stop it",
    ),
    Feature(
        "COPIED_SCHEMAS_LEVEL",
        "a bridge copies [schemas of any name](bridges.md#schemas) before their records, and names conflicts",
        "it copies them within five seconds, and names only the ids that it finds in records",
    ),
    Feature(
        "TRIM_WATCH_LEVEL",
        "a [redrive](../use/dead-letters.md#send-them-back) tells an expired record from a trimmed one",
        "both need `--force`",
    ),
    Feature(
        "PURGED_REPLICAS_LEVEL",
        "a full disk [purges its own replicas](deleting-topics.md#a-disk-that-fills-up) of deleted topics",
        "they stay",
    ),
    Feature(
        "PAST_READERS_LEVEL",
        "a deletion notes [who could read](deleting-topics.md#restoring) the topic",
        "nothing is noted",
    ),
    Feature(
        "JOBS_LEVEL",
        "[long jobs](../use/work-queue.md#long-jobs) and the causes in their dead letters",
        "a new queue lacks them",
    ),
    Feature(
        "EXPIRY_LEVEL",
        "expired tokens are dropped by the [agreed time](../operate/clocks.md)",
        "one node's clock decides",
    ),
    Feature(
        "CAVEATS_LEVEL",
        "certificates of shredding name kept and dead-letter topics",
        "they may leave those out",
    ),
    Feature(
        "TRAIL_LIMITS_LEVEL",
        "a tenant's own limits for [its audit trail](../secure/tenant-erasure.md#the-trail)",
    ),
    Feature(
        "HELD_LETTERS_LEVEL",
        "a redrive [passes over](../use/dead-letters.md#during-an-erasure) records that wait for erasure",
        "it stops at the first",
    ),
    Feature("MASKED_JOBS_LEVEL", "a queue can [refuse masked jobs](../use/work-queue.md#masks)"),
    Feature(
        "SPARE_DELIVERIES_LEVEL",
        "a job gets a [spare delivery](../use/work-queue.md#a-job-that-kills-its-worker) if its worker dies",
        "a crash can end its last one",
    ),
    Feature(
        "QUEUES_LEVEL",
        "a bridge copies [the progress of queues](bridges.md#queues-and-share-groups)",
        "their finished jobs run again",
    ),
    Feature(
        "DOUBTS_LEVEL",
        "after a crash, [the longest log leads](cluster.md#after-a-crash)",
        "a crashed node is trusted at once",
    ),
    Feature(
        "COMPRESSED_AUDIT_LEVEL",
        "[compressed audit files](audit-size.md#the-bound)",
        "files stay plain, so that you can [go back](../operate/upgrade.md#go-back)",
    ),
    Feature(
        "OWNER_GROUPS_LEVEL",
        "[tokens that store their external owner's groups](../secure/api-tokens.md#what-a-token-may-do)",
        "a node applies only the groups that it has seen since its start",
    ),
    Feature(
        "GROUP_HANDOVER_LEVEL",
        "a stopping node [spares busy transactional producers]"
        "(../use/transactions.md#librdkafka-hangs-after-a-restart) of librdkafka",
        "they can hang",
    ),
    Feature(
        "NEWEST_PASSWORD_LEVEL",
        "PLAIN and Basic take [the password that was set last](../secure/users.md)",
        "they take that of SCRAM-SHA-256",
    ),
    Feature(
        "SAVED_TRAILS_LEVEL",
        "notes of when each audit trail began, "
        "and [where it was saved](../secure/audit.md#save-a-nodes-trail)",
        "`audit save` works, but the cluster goes on warning",
    ),
    Feature(
        "LOSSES_LEVEL",
        "a bridge stores [what a fail-over loses](bridges.md#what-a-fail-over-loses)",
        "a restart forgets what was last known of the source, and a promoted bridge has only its note",
    ),
    Feature(
        "AUTHORS_LEVEL",
        "denials of Create [bind a bridge's new mirrors](authorization.md#permissions-on-the-cluster)",
        "the bridge ignores them, until you set its topics again at this level",
    ),
    Feature(
        "PRECONDITIONS_LEVEL",
        "the controller compares [`If-Match`](admin-api.md#conditional-requests) in one step with the change",
        "the receiving node compares, and misses a change that is made at the same moment",
    ),
    Feature(
        "POSITIONS_LEVEL",
        "a transform [counts the input that was deleted unread](transforms.md#the-position), "
        "and tells a recreated input from lost offsets",
        "only its logs name that input, and it may wait after its input was recreated",
    ),
    Feature(
        "SAVED_KEKS_LEVEL",
        "every controller records that a [saved keyring](bucket-backup.md#saved-keyrings) is retired",
        "a controller of 0.6.0 or earlier does not",
    ),
)

HEAD: Final = """\
| level | adds | below that level |
|---|---|---|
| 1 | replication, and classic [consumer groups](../use/consumer-groups.md) | |
"""

_CONSTANT: Final = re.compile(r"^([A-Z][A-Z_]*_LEVEL)(?:: Final)? = (\d+)\b", re.MULTILINE)
_TABLE: Final = re.compile(
    r"(?<=<!-- `python tools/write_docs\.py` writes from here\. -->\n).*?(?=<!-- Up to here\. -->)", re.DOTALL
)


def with_levels(page: str) -> str:
    """Returns the text of the page with a fresh table between its two marks."""
    modules = (path.read_text(encoding="utf-8") for path in BROKER.rglob("*.py"))
    return between_marks(page, levels_table(modules))


def between_marks(page: str, table: str) -> str:
    before, after = _TABLE.split(page)
    return f"{before}\n{table}\n{after}"


def levels_table(modules: Iterable[str]) -> str:
    """The table for the constants in these texts of modules."""
    levels = {name: int(level) for text in modules for name, level in _CONSTANT.findall(text)}
    described = {name for feature in FEATURES for name in feature.constants.split()}
    if unmatched := described ^ levels.keys():
        raise ValueError(f"FEATURES of tools/pages/levels.py and the source differ in {sorted(unmatched)}")

    def level_of(feature: Feature) -> int:
        return max(levels[name] for name in feature.constants.split())

    table = HEAD
    for feature in sorted(FEATURES, key=level_of):
        table += f"| {level_of(feature)} | {feature.adds} | {feature.below or 'refused'} |\n"
    return table
