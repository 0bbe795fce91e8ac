"""The answers of the Admin API. `tools/write_admin_docs.py` makes them from the OpenAPI document.

Import it only under `TYPE_CHECKING`: an answer is a plain dictionary, and nothing checks it at run time.
A field is `NotRequired` if the document lets a route leave it out, or if the last release lacks it.
"""

# ruff: noqa: E501
# fmt: off

from __future__ import annotations

from typing import Any, Literal, NotRequired, TypedDict


class AccessToken(TypedDict):
    access_token: str
    token_type: NotRequired[Literal["Bearer"]]
    expires_in: int
    scope: str
    issued_token_type: NotRequired[str]


class Affected(TypedDict):
    count: NotRequired[int]
    names: NotRequired[list[str]]


class AffectedJobsRow(TypedDict):
    group: str
    partition: int
    finished: int
    waiting: int
    delayed: int
    retrying: int
    running: int
    outlasting: int
    incomplete: str


class AffectedQueues(TypedDict):
    partitions: list[AffectedJobsRow]
    incomplete: str


class AllowedActions(TypedDict):
    actions: list[str]
    resource: str
    prefix: bool


class AssignedDeployment(TypedDict):
    name: str
    serial: int
    statement: str


class BackedUpStore(TypedDict):
    node: int
    generation: int
    keks: list[str]
    heartbeat_ms: int | None
    complete_ms: int | None
    stopped: bool


class Balancing(TypedDict):
    state: str
    reason: str


class BridgeInfo(TypedDict):
    name: str
    state: Literal["following", "paused", "promoting", "closing", "promoted"]
    since_ms: int
    address: str
    source_cluster: str
    source_region: str
    target_region: str
    key_id: str
    into: str
    topics: list[str]
    groups: list[str]
    mirrors: list[str]
    note: str


class BridgePromotionInfo(TypedDict):
    name: str
    state: Literal["following", "paused", "promoting", "closing", "promoted"]
    since_ms: int
    address: str
    source_cluster: str
    source_region: str
    target_region: str
    key_id: str
    into: str
    topics: list[str]
    groups: list[str]
    mirrors: list[str]
    note: str
    losses: list[LossInfo] | None
    loss_summary: list[str]
    queue_warnings: list[str]
    dead_letter_topics: dict[str, str]


class BridgeStatusInfo(TypedDict):
    name: str
    state: Literal["following", "paused", "promoting", "closing", "promoted"]
    since_ms: int
    address: str
    source_cluster: str
    source_region: str
    target_region: str
    key_id: str
    into: str
    topics: list[str]
    groups: list[str]
    mirrors: list[str]
    note: str
    losses: list[LossInfo] | None
    loss_summary: list[str]
    lag: int | None
    problem: str
    waiting: str
    partitions: list[MirrorPartitionInfo]
    copy_ends: NotRequired[list[CopyEndInfo]]
    topic_problems: dict[str, str]
    group_problems: dict[str, str]
    copied_groups: int
    queue_warnings: list[str]


class BrokerCertificateInfo(TypedDict):
    key: str
    not_before: str
    not_after: str
    sha256: str
    certificates: int


class Caller(TypedDict):
    principal: str
    tenant: NotRequired[str]
    namespace: NotRequired[str]
    groups: list[str]
    mechanism: str
    credential: str
    expires_at_ms: int | None
    scope: list[str] | None
    address: str


class CaveatsInfo(TypedDict):
    places: list[str]
    doubts: list[str]
    copies: list[str]
    undecodable: int
    search_again: list[str]


class ChangeEffect(TypedDict):
    target: str
    kind: str
    records: int | None
    text: str


class ChangedBrokerSettings(TypedDict):
    effects: list[ChangeEffect]
    hidden: list[str]


class ChangedMembers(TypedDict):
    changed: list[str]
    warnings: NotRequired[list[str]]
    unheard_nodes: NotRequired[list[int]]


class ChangedRole(TypedDict):
    name: str
    source: str
    where: str
    description: str
    permissions: list[PermissionEntry]
    remaining: list[str]
    unheard_nodes: NotRequired[list[int]]


class ChangedUser(TypedDict):
    name: str
    enabled: bool
    groups: list[str]
    roles: list[str]
    source: str
    mechanisms: dict[str, int]
    super_user: bool
    acts_as_super_user: NotRequired[bool]
    warnings: NotRequired[list[str]]
    unheard_nodes: NotRequired[list[int]]


class ClaimMappings(TypedDict):
    subject_claim: NotRequired[str | None]
    groups_claim: NotRequired[str | None]


class ClearedRefusals(TypedDict):
    cleared: int
    nodes: list[int]
    silent_nodes: list[int]


class ClockInfo(TypedDict):
    doubt: Literal["", "leap", "dispute"]
    hold_seconds: int
    leap_ms: int
    leap_age_seconds: int


class ClusterInfo(TypedDict):
    cluster_id: str
    node_id: int
    version: str
    started_at_ms: int
    clustered: bool
    rehearsal: NotRequired[bool]
    quorum: bool
    whole: NotRequired[bool]
    leader: int | None
    voters: NotRequired[list[int]]
    bears_losses: NotRequired[int | None]
    level: int
    partitions: int
    nodes: NotRequired[list[NodeInfo]]
    offline: NotRequired[Affected]
    under_replicated: NotRequired[Affected]
    moving: NotRequired[Affected]
    stalled: NotRequired[Affected]
    stranded: NotRequired[Affected]
    few_copies: NotRequired[Affected]
    bear_fewer: NotRequired[Affected]
    weak_racks: NotRequired[list[WeakRack]]
    balance: NotRequired[Balancing | None]
    replicas_max: NotRequired[int]
    most_copies: NotRequired[Affected]
    syncs: NotRequired[SyncsInfo | None]
    shared_addresses: NotRequired[list[SharedAddressInfo]]


class ComparedReplica(TypedDict):
    node: int
    state: Literal["compared", "down", "offline", "purged", "silent"]
    in_sync: bool
    start: NotRequired[int | None]
    end: NotRequired[int | None]
    epoch: NotRequired[int | None]
    loses: NotRequired[int | None]


class ConfigCheck(TypedDict):
    problems: list[ConfigFinding]
    warnings: list[ConfigWarning]
    down_nodes: list[int]


class ConfigFinding(TypedDict):
    kind: Literal["refused", "stale", "restart", "differs", "unknown"]
    nodes: list[int]
    key: NotRequired[str | None]
    problem: str
    next: str


class ConfigWarning(TypedDict):
    kind: Literal["hidden", "ignored"]
    nodes: list[int]
    problem: str
    next: str


class ConsentInfo(TypedDict):
    name: str
    topics: list[str]
    groups: list[str]
    unmask: list[str]
    share_mask_secret: NotRequired[bool]
    region: str | None
    giver: str
    token_id: str
    state: str
    expires_at_ms: int
    last_used_at_ms: int | None
    last_used_from: str
    unheard_nodes: NotRequired[list[int]]


class ConsentSecret(TypedDict):
    name: str
    topics: list[str]
    groups: list[str]
    unmask: list[str]
    share_mask_secret: NotRequired[bool]
    region: str | None
    giver: str
    token_id: str
    state: str
    expires_at_ms: int
    last_used_at_ms: int | None
    last_used_from: str
    token: str
    kafka_password: str
    unheard_nodes: NotRequired[list[int]]


class CopyEndInfo(TypedDict):
    topic: str
    partition: int
    offset: int | None


class CreatedRevocation(TypedDict):
    id: str
    kind: str
    value: str
    issuer: str
    issued_before_ms: int | None
    reason: str
    revoked_at_ms: int
    forget_after_ms: int | None
    warning: NotRequired[str]
    left_out: NotRequired[list[str]]
    unheard_nodes: NotRequired[list[int]]


class CreatedRole(TypedDict):
    name: str
    source: str
    where: str
    description: str
    permissions: list[PermissionEntry]
    references: list[str]
    unheard_nodes: NotRequired[list[int]]


class CreatedTopic(TypedDict):
    name: str
    partitions: int | None
    replication_factor: int | None


class DamagedObject(TypedDict):
    problem: Literal["missing", "altered"]
    key: str
    topic: str


class DeletedIds(TypedDict):
    deleted: int
    kept: int
    more: bool


class DeletedTopic(TypedDict):
    topic: str
    id: str
    partitions: int
    deleted_ms: int
    until_ms: int


class DeletionResult(TypedDict):
    name: str
    grace_ms: int


class DenialInfo(TypedDict):
    principal: str
    realm: NotRequired[str]
    action: str
    resource: str
    count: int
    last_at_ms: int
    address: str
    listener: str
    mechanism: str
    client_id: str
    groups: list[str]
    scope: list[str] | None
    disabled: bool
    state: Literal["missing", "forbidden", "allowed"]
    advice: OperationInfo


class DenialsAnswer(TypedDict):
    items: list[DenialInfo]
    complete: bool
    silent_nodes: list[int]


class Diagnostics(TypedDict):
    configured: str
    loggers: list[LoggerInfo]
    versions: dict[str, Any]
    configuration: dict[str, Any]
    settings: dict[str, Any]
    health: dict[str, Any]
    stalls: list[dict[str, Any]]
    metrics: str
    log: str


class EffectInfo(TypedDict):
    effect: str
    resource: str
    operation: str
    host: str
    via: str


class Elected(TypedDict):
    elected: int
    impossible: int
    items: NotRequired[list[PartitionElection]]


class ErasureInfo(TypedDict):
    id: str
    topic: str
    topic_id: str
    step: str
    problem: str


class ErasureKey(TypedDict):
    key_id: str
    pem: str


class ErasureRecords(TypedDict):
    topics: list[ListedRecords]


class ErasuresCertificateInfo(TypedDict):
    id: str
    topic: str
    state: str
    finished_at: str
    completes: str
    completed_by: str
    problem: str


class Events(TypedDict):
    items: list[dict[str, Any]]
    next: NotRequired[str | None]
    searched_to: NotRequired[str]
    newest: NotRequired[int]


class ExchangedToken(TypedDict):
    access_token: str
    token_type: NotRequired[Literal["Bearer"]]
    expires_in: int
    scope: str
    issued_token_type: NotRequired[str]
    felix_token: str


class ExpiryInfo(TypedDict):
    kind: Literal["certificate", "authority", "crl", "vault_token", "kek", "api_token", "tenant_certificate", "tenant_token"]
    name: str
    subject: str
    tenant: str | None
    token_id: str | None
    ends_at_ms: int
    due_at_ms: int | None
    state: Literal["ok", "due", "ended"]
    effect: str
    node_ids: list[int]
    unusable: NotRequired[Literal["expired", "not_valid_yet", "wrong_name"] | None]
    missing_hosts: NotRequired[list[str]]


class ExpiryReport(TypedDict):
    now_ms: int
    items: list[ExpiryInfo]
    unknown: list[UnknownExpiry]


class ExplainAnswer(TypedDict):
    principal: str
    realm: NotRequired[str]
    groups: list[str]
    deny_only_groups: list[str]
    groups_unknown: str
    refused_by_provider: bool
    roles: list[str]
    suspended_roles: NotRequired[list[str]]
    scope: list[str] | None
    disabled: bool
    address: str
    action: str
    resource: str
    allowed: bool
    operations: list[OperationInfo]


class ExportInfo(TypedDict):
    topic: str
    to: str
    unmask: list[str]
    created_ms: int
    unheard_nodes: NotRequired[list[int]]


class ExposedToken(TypedDict):
    kind: str
    id: str
    tenant: NotRequired[str]


class ExposedTokens(TypedDict):
    items: list[ExposedToken]
    next: str | None


class FileLines(TypedDict):
    lines: str
    next: str | None


class FindingInfo(TypedDict):
    file: str
    line: int
    reason: str


class GainedAccess(TypedDict):
    principal: str
    gain: str


class GoneOffsets(TypedDict):
    topic: str
    partition: int
    first_offset: int
    last_offset: int
    cause: Literal["expired", "rewritten", "deleted"]
    message: str


class GrantInfo(TypedDict):
    kind: str
    namespace: str
    holder: str
    name: str
    source: str
    allows: list[AllowedActions]
    suspended: NotRequired[bool]


class GroupDetails(TypedDict):
    group: str
    kind: str
    state: str
    coordinator: int
    members: list[GroupMember]
    offsets: list[GroupOffset]
    jobs: NotRequired[JobCounts | None]


class GroupLag(TypedDict):
    group: str
    lag: int | None
    partitions: list[LagRow]
    causes: list[LagCause]
    unchecked: list[str]


class GroupMember(TypedDict):
    member: str
    client: str
    host: str
    partitions: dict[str, list[int]]


class GroupOffset(TypedDict):
    topic: str
    partition: int
    committed: int
    end: int | None
    lag: int | None


class Grouping(TypedDict):
    user: str
    role: str
    namespace: NotRequired[str | None]


class HeadInfo(TypedDict):
    next_sequence: int
    hash: str
    dropped_events: int
    outputs: list[OutputInfo]
    space: NotRequired[SpaceInfo | None]


class HeaderShown(TypedDict):
    name: str
    value: NotRequired[str | None]
    value_base64: NotRequired[str | None]


class Health(TypedDict):
    healthy: bool


class HealthFinding(TypedDict):
    code: str
    severity: Literal["error", "warning", "unknown", "note", "ok"]
    area: str
    subject: str
    nodes: list[int]
    text: str
    remedy: str
    unhealthy: bool
    exit_code: int


class HealthReport(TypedDict):
    healthy: bool
    findings: list[HealthFinding]


class HeldLetters(TypedDict):
    partitions: list[HeldPartition]


class HeldPartition(TypedDict):
    partition: int
    position: int
    held: list[int]


class HolderInfo(TypedDict):
    principal: str
    decided_by: str
    rule: str


class ImportInfo(TypedDict):
    alias: str
    source: str
    readable: bool
    created_ms: int


class IssuerInfo(TypedDict):
    issuer: str
    audiences: list[str]
    discovery_url: str | None
    jwks_url: str | None
    claim_mappings: ClaimMappings
    algorithms: list[str]
    token_types: list[str]
    clock_skew_secs: int
    prefix: str
    group_prefix: str | None
    group_roles: dict[str, str]
    ca_pem: str | None
    jwks_refresh_secs: int
    unheard_nodes: NotRequired[list[int]]


class JobCounts(TypedDict):
    waiting: NotRequired[int | None]
    masked_reason: NotRequired[str | None]
    delayed: NotRequired[int]
    running: NotRequired[int]
    retrying: NotRequired[int]
    next_due_ms: NotRequired[int | None]
    full: NotRequired[bool]
    dead: NotRequired[int | None]
    dead_letter_topic: NotRequired[str | None]
    lost: NotRequired[int | None]
    unwritten: NotRequired[int]
    unwritten_reason: NotRequired[str | None]


class KekInfo(TypedDict):
    name: str
    key_id: str
    state: str
    current: bool
    created_at_ms: int | None
    topics: int
    topic_keys: int
    wraps_metadata_key: bool
    segments: int
    bytes: int
    retirable: bool


class KeyringInfo(TypedDict):
    node: int
    keyring: str
    passphrase: str
    changed: bool
    problem: str
    away: bool


class KeyringsInfo(TypedDict):
    items: list[KeyringInfo]


class KeysInfo(TypedDict):
    provider: str
    newest_percent: float
    keys: list[KekInfo]
    plain_segments: int
    plain_bytes: int
    running: ErasureInfo | None


class KnownNamesInfo(TypedDict):
    users: list[str]
    groups: list[str]
    roles: list[str]
    topics: list[str]
    granted: list[str]
    user_prefixes: list[str]
    group_prefixes: list[str]
    subject_prefixes: list[str]
    super_users: list[str]
    complete: list[str]
    tenants: list[str]
    realm: str
    left_out: list[str]
    warnings: list[str]
    looked_up: dict[str, str]


class KnownTrail(TypedDict):
    node: int
    member: int
    state: Literal["member", "removed", "replaced"]
    since: str
    until: str
    sequence: int
    hash: str
    saved_in: str
    unsaved: str


class KnownTrails(TypedDict):
    cluster_id: str
    index: int
    items: list[KnownTrail]


class LagCause(TypedDict):
    kind: Literal["denial", "no_member", "not_assigned", "rebalances", "quota", "open_transaction", "no_commits", "records_deleted"]
    text: str
    advice: str
    command: str


class LagRow(TypedDict):
    topic: str
    partition: int
    committed: int | None
    start: int | None
    end: int | None
    lag: int | None
    seconds_behind: int | None
    committed_at_ms: int | None
    member: str | None


class LeakOutcome(TypedDict):
    dry_run: bool
    obstacles: list[str]
    cluster_secret: str | None
    nodes: list[int]
    secrets: list[SharedSecretOutcome]
    also_exposed: list[OtherLoss]


class Levels(TypedDict):
    before: int
    after: int


class LiftedInfo(TypedDict):
    rule: str
    shows: str


class ListedGroup(TypedDict):
    group: str
    kind: str
    state: str
    reading: NotRequired[list[str]]


class ListedRecords(TypedDict):
    topic: str
    topic_id: str
    compacted: bool
    partitions: list[SearchedPartition]


class ListenerInfo(TypedDict):
    name: str
    address: str
    protocol: str
    mechanisms: list[str]
    connections: int


class Listing[Item](TypedDict):
    items: list[Item]
    next: NotRequired[str | None]
    etags: NotRequired[dict[str, str]]


class Liveness(TypedDict):
    live: bool


class LocalStart(TypedDict):
    partition: int
    local: int


class LoggerInfo(TypedDict):
    logger: str
    level: str
    falls_back_at_ms: int | None
    about: str


class LossInfo(TypedDict):
    kind: Literal["records", "topic", "group", "schema", "setting"]
    name: str
    reason: str


class LowShare(TypedDict):
    trail: Literal["node", "tenant"]
    tenant: str
    user: str
    used: float


class LowShares(TypedDict):
    items: list[LowShare]


class MarkInfo(TypedDict):
    name: str
    set: str
    state: Literal["claimed", "made", "dropped"]
    revision: int


class MarkStepDone(TypedDict):
    revision: int


class MaskedColumns(TypedDict):
    fields: list[list[str]]
    key: bool
    headers: bool
    texts: bool


class MemberInfo(TypedDict):
    member: str
    source: str
    where: str
    suspended: NotRequired[bool]


class MirrorPartitionInfo(TypedDict):
    topic: str
    partition: int
    leader: int | None
    end: int | None
    source_end: int | None
    lag: int | None
    stopped: bool
    problem: str
    gaps: list[str]


class MoveInfo(TypedDict):
    finished: bool
    nodes: list[NodeMoveInfo]


class NameDigest(TypedDict):
    name_digest: str


class NamespaceInfo(TypedDict):
    name: str
    display_name: NotRequired[str]
    state: str
    quotas: dict[str, int | float]
    used: dict[str, int]


class NamespaceRights(TypedDict):
    realm: str
    roles: list[str]
    effects: list[EffectInfo]


class NamespaceUsage(TypedDict):
    name: str
    quotas: dict[str, int | float]
    used: dict[str, int | float]


class NeedInfo(TypedDict):
    kind: str
    namespace: str
    reason: str
    holders: list[str]
    rights: list[AllowedActions]
    tokens: list[str]
    scope_roles: list[str]


class NextInfo(TypedDict):
    operation: str
    allowed: bool
    decided_by: str
    rule: str
    reason: str
    verdicts: list[VerdictInfo]
    denials: list[VerdictInfo]
    remedies: list[RemedyInfo]
    note: str
    warning: str
    purpose: str


class NodeClock(TypedDict):
    id: int
    clock_ms: NotRequired[int | None]
    doubt: NotRequired[Literal["", "leap", "dispute"]]


class NodeInfo(TypedDict):
    id: int
    state: Literal["up", "silent", "down", "joining", "waiting", "replaced"]
    version: str
    copies: int
    leads: int
    draining: NotRequired[bool]
    stranded: NotRequired[int]
    leaving: NotRequired[int]
    leaving_by_drain: NotRequired[int]
    voter: NotRequired[bool | None]
    rack: NotRequired[str | None]
    beside: NotRequired[int | None]
    newest_level: NotRequired[int]
    enrolment: NotRequired[Literal["open", "approve"]]
    default_factor: NotRequired[int | None]
    address: NotRequired[str]
    clients: NotRequired[dict[str, str]]
    disk_full: NotRequired[bool | None]
    disk: NotRequired[Literal["ok", "slow", "hanging"] | None]
    sync_ms: NotRequired[int | None]
    admin: NotRequired[str]
    fingerprint: NotRequired[str]
    secret_ids: NotRequired[list[str] | None]
    last_secret_ids: NotRequired[list[str] | None]
    clock_offset_ms: NotRequired[int | None]
    clock: NotRequired[ClockInfo | None]
    loading: NotRequired[int | None]


class NodeLoggers(TypedDict):
    configured: str
    loggers: list[LoggerInfo]


class NodeMoveInfo(TypedDict):
    node: int
    provider: str
    previous: str
    moved: int
    unchanged: int
    bucket: str
    bucket_problem: str
    former_nodes: bool
    erasures: list[str]
    problem: str


class NodeRestart(TypedDict):
    id: int
    verdict: Literal["would_start", "would_fail", "unreachable", "unknown", "checking", "down"]
    age_secs: NotRequired[int | None]
    problems: NotRequired[list[RestartReason]]


class NodeSecrets(TypedDict):
    id: int
    verdict: Literal["proven", "differs", "not_proven"]
    secret_ids: list[str] | None
    problems: list[str]


class NodeUrl(TypedDict):
    id: int
    state: Literal["up", "down"]
    admin: str


class NodeUrls(TypedDict):
    node_id: int
    clustered: bool
    nodes: list[NodeUrl]


class OperationInfo(TypedDict):
    operation: str
    allowed: bool
    decided_by: str
    rule: str
    reason: str
    verdicts: list[VerdictInfo]
    denials: list[VerdictInfo]
    remedies: list[RemedyInfo]
    note: str
    warning: str
    next: list[NextInfo]


class OrderInfo(TypedDict):
    id: str
    state: Literal["waiting", "held", "running", "needs_tombstones", "complete", "failed", "cancelled"]
    requested_by: str
    requested_ms: int
    starts_ms: int
    finished_ms: int | None
    ticket: str
    digest: str
    records: int
    topics: list[OrderedTopic]
    waiting_for: list[int]
    problems: list[str]
    done_bytes: int
    left_bytes: int
    caveats: CaveatsInfo | None


class OrderedTopic(TypedDict):
    topic: str
    topic_id: str
    compacted: bool
    records: int


class OtherLoss(TypedDict):
    what: str
    remedy: str


class OutputInfo(TypedDict):
    name: str
    required: bool
    healthy: bool
    waiting: int
    missed: int


class PartitionElection(TypedDict):
    topic: str
    partition: int
    leader: int | None
    refusal: str | None
    digest: str
    replicas: list[ComparedReplica]


class PasswordCompared(TypedDict):
    same: bool


class PasswordSet(TypedDict):
    user: UserInfo
    password: str | None
    rights: NotRequired[list[str]]
    warnings: NotRequired[list[str]]
    unheard_nodes: NotRequired[list[int]]


class PermissionEntry(TypedDict):
    resource: str
    actions: list[str]


class PiiFindings(TypedDict):
    findings: list[WrittenPii]
    unavailable: list[int]


class PolicyInfo(TypedDict):
    id: str
    effect: str
    file: str
    line: int
    text: str
    warnings: list[str]
    left_out: NotRequired[list[str]]


class ProgressInfo(TypedDict):
    topic: str
    topic_id: str
    done_bytes: int
    left_bytes: int
    finished: bool
    problem: str


class PromotionEffectsInfo(TypedDict):
    losses: list[LossInfo] | None
    loss_summary: list[str]
    queue_warnings: list[str]
    dead_letter_topics: dict[str, str]


class PublicKeyInfo(TypedDict):
    key_id: str
    pem: str
    current: bool


class PublicKeySet(TypedDict):
    keys: list[dict[str, str]]


class PublicKeysInfo(TypedDict):
    items: list[PublicKeyInfo]


class PurgedTopics(TypedDict):
    ids: list[str]


class QuotaInfo(TypedDict):
    key: str
    entity: dict[str, str | None]
    values: dict[str, float]
    warnings: NotRequired[list[str]]


class Readiness(TypedDict):
    ready: bool


class RecordErasure(TypedDict):
    fate: Literal["unlisted", "listed", "erased"]


class RecordShown(TypedDict):
    key: NotRequired[str | None]
    key_base64: NotRequired[str | None]
    value: NotRequired[str | None]
    value_base64: NotRequired[str | None]
    headers: NotRequired[list[HeaderShown]]


class RehearsalInfo(TypedDict):
    made_ms: int
    complete_ms: int | None
    gone: list[GoneOffsets]


class RemedyInfo(TypedDict):
    kind: str
    text: str
    command: str
    host: str


class RemoteFault(TypedDict):
    subject: str
    reason: str
    message: str


class RemoteFinding(TypedDict):
    problem: Literal["missing", "altered", "unknown"]
    key: str
    topic: str
    detail: str


class RemotePlace(TypedDict):
    topic_id: str
    partition: int
    offset: int


class RemoteStatus(TypedDict):
    backup: bool
    backup_folder: NotRequired[str]
    problem: NotRequired[str]
    cluster_id: NotRequired[str | None]
    generation: NotRequired[int | None]
    complete_ms: NotRequired[int | None]
    age_seconds: NotRequired[float | None]
    uploaded_ms: NotRequired[int | None]
    checked_ms: NotRequired[int | None]
    nodes_without_check: NotRequired[list[int]]
    interval_seconds: NotRequired[float | None]
    damaged_objects: NotRequired[int]
    damage: NotRequired[list[DamagedObject]]
    excluded_topics: NotRequired[list[str]]
    metadata_ms: NotRequired[int | None]
    keks: NotRequired[list[str]]
    saved_keks: NotRequired[list[str]]
    key_stores: NotRequired[list[BackedUpStore]]
    backup_partitions: NotRequired[int | None]
    node: int
    partitions: int
    remote_bytes: int
    waiting_bytes: int
    faults: list[RemoteFault]
    rehearsal: NotRequired[RehearsalInfo | None]


class RemoteVerified(TypedDict):
    objects: int
    bytes: int
    unlisted: int
    unauthenticated: int
    findings: list[RemoteFinding]
    next: RemotePlace | None


class RestartReason(TypedDict):
    reason: str
    hint: str
    unreachable: NotRequired[bool]
    may_lose: NotRequired[bool | None]


class RestartVerdicts(TypedDict):
    no_objection: bool
    nodes: list[NodeRestart]


class RestoredTopic(TypedDict):
    topic: str
    id: str
    partitions: int
    gains: list[GainedAccess]
    dropped_rules: list[str]
    warnings: list[str]
    refusal: str | None


class RevisionInfo(TypedDict):
    revision: int
    added: list[str]
    changed: list[str]
    removed: list[str]
    principal: str
    at_ms: int
    rules: int
    restores: int | None


class RevocationInfo(TypedDict):
    id: str
    kind: str
    value: str
    issuer: str
    issued_before_ms: int | None
    reason: str
    revoked_at_ms: int
    forget_after_ms: int | None
    warning: NotRequired[str]
    unheard_nodes: NotRequired[list[int]]


class RevocationMatch(TypedDict):
    kind: str
    id: str
    user: str
    stays_because: NotRequired[str]


class RevocationMatches(TypedDict):
    matches: list[RevocationMatch]
    warnings: list[str]
    left_out: NotRequired[list[str]]


class RevocationWarning(TypedDict):
    id: str
    name: str
    warning: str


class RevocationWarnings(TypedDict):
    warnings: list[RevocationWarning]
    complete: bool


class RevokedMembers(TypedDict):
    changed: list[str]
    warnings: NotRequired[list[str]]
    remaining: list[str]
    unheard_nodes: NotRequired[list[int]]


class RewrappedInfo(TypedDict):
    rewrapped: int
    unchanged: int
    retirable: list[str]
    warning: str
    finished: bool


class RoleInfo(TypedDict):
    name: str
    source: str
    where: str
    description: str
    permissions: list[PermissionEntry]
    unheard_nodes: NotRequired[list[int]]


class RoleSources(TypedDict):
    references: list[str]
    remaining: list[str]


class RotatedInfo(TypedDict):
    key: str
    key_id: str
    previous_key_id: str
    older_topic_keys: int
    effect: str


class RotatedSecretInfo(TypedDict):
    name: str
    key_id: str
    kept: int
    warnings: NotRequired[list[str]]


class RuleDocument(TypedDict):
    name: str
    topics: list[str]
    type: str
    config: NotRequired[dict[str, Any]]


class RuleWarning(TypedDict):
    topic: str
    warning: str
    cure: str


class RuleWarnings(TypedDict):
    warnings: list[RuleWarning]
    unchecked: list[str]


class RulesChanged(TypedDict):
    revision: int
    added: list[str]
    changed: list[str]
    removed: list[str]
    dry_run: bool
    lifted: list[LiftedInfo]
    warnings: list[str]
    left_out: NotRequired[list[str]]
    unheard_nodes: NotRequired[list[int]]


class RulesInForce(TypedDict):
    revision: int
    rules: list[RuleDocument]
    configured: NotRequired[list[str]]
    hidden_subjects: NotRequired[bool]


class RulesTried(TypedDict):
    rules: list[str]
    masked_by: list[str]
    records: list[TrialRecord]
    notes: list[str]


class RunnerAssignments(TypedDict):
    items: list[AssignedDeployment]


class ScanStep(TypedDict):
    records: int
    unread: int
    masked: bool
    findings: list[StoredPii]
    next: str | None


class SearchedPartition(TypedDict):
    partition: int
    start: int
    end: int
    offsets: NotRequired[list[int]]
    timestamps: NotRequired[list[int]]


class SecretVerdicts(TypedDict):
    proven: bool
    nodes: list[NodeSecrets]


class SessionInfo(TypedDict):
    id: str
    principal: str
    realm: NotRequired[str]
    groups: list[str]
    mechanism: str
    credential: str
    token_id: NotRequired[str]
    listener: str
    address: str
    client_id: str
    client_software: str
    connected_at_ms: int
    expires_at_ms: int | None


class SharedAddressInfo(TypedDict):
    address: str
    nodes: list[int]


class SharedSecretOutcome(TypedDict):
    name: str
    state: Literal["rotated", "old_key_kept", "not_rotated", "unused", "unconfirmed", "failed"]
    risk: str
    cost: str
    problem: NotRequired[str]
    next: NotRequired[str]


class ShowAnswer(TypedDict):
    principal: str
    realm: NotRequired[str]
    groups: list[str]
    deny_only_groups: list[str]
    groups_unknown: str
    refused_by_provider: bool
    roles: list[str]
    suspended_roles: NotRequired[list[str]]
    scope: list[str] | None
    disabled: bool
    effects: list[EffectInfo]
    complete: bool
    not_listed: list[str]
    namespaces: NotRequired[list[NamespaceRights]]
    left_out: NotRequired[list[str]]


class SigningKeyInfo(TypedDict):
    kid: str
    generation: int
    unheard_nodes: NotRequired[list[int]]


class SourceAccessInfo(TypedDict):
    acls: list[dict[str, Any]]
    quotas: list[dict[str, Any]]
    warnings: list[str]


class SourceInfo(TypedDict):
    name: str
    state: Literal["starting", "standby", "waiting", "snapshot", "streaming", "retrying", "stopped", "ended", "silent"]
    reason: str | None
    waits_for: str | None
    lag_bytes: int | None
    lag_seconds: float | None
    snapshot_table: str | None
    snapshot_rows: int | None
    snapshot_estimated_rows: int | None
    snapshot_tables_left: int | None
    stopped_tables: int | None
    runner: str
    reported_at_ms: int


class SpaceInfo(TypedDict):
    stored_bytes: int
    bound_bytes: int | None
    daily_bytes: int
    compressed: bool
    warning: str


class StartedOverInfo(TypedDict):
    topic: str
    topic_key: str
    effect: str


class StoredPii(TypedDict):
    field: str
    pattern: str
    severity: str
    count: int


class StreamsGroupDetails(TypedDict):
    group: str
    state: str
    members: list[StreamsMemberInfo]


class StreamsGroupInfo(TypedDict):
    group: str
    state: str


class StreamsMemberInfo(TypedDict):
    member: str
    process: str
    client: str
    host: str
    active: dict[str, list[int]]
    standby: dict[str, list[int]]


class SyncsInfo(TypedDict):
    rounds: int
    mean_ms: float
    p99_ms: float | None
    files: float
    disk_is_limit: bool
    wal: Literal["used", "unused", "no_room", "off"]


class TenantCreated(TypedDict):
    admin: NotRequired[str | None]
    password: NotRequired[str | None]
    invitation: NotRequired[str | None]
    invitation_expires_at_ms: NotRequired[int | None]
    tenant: TenantInfo
    affected: list[str]
    unheard_nodes: NotRequired[list[int]]


class TenantEntered(TypedDict):
    admin: NotRequired[str | None]
    password: NotRequired[str | None]
    invitation: NotRequired[str | None]
    invitation_expires_at_ms: NotRequired[int | None]
    tenant: TenantInfo
    unheard_nodes: NotRequired[list[int]]


class TenantInfo(TypedDict):
    name: str
    display_name: str
    state: str
    quotas: dict[str, int | float]
    used: dict[str, int]
    key: str | None
    key_rotation_days: int | None
    networks: list[str]
    regions: list[str]
    audit_days: int
    audit_bytes: int
    invitation_expires_at_ms: int | None
    unheard_nodes: NotRequired[list[int]]


class TenantPolicy(TypedDict):
    subject: str
    object: str
    action: str


class TenantUsage(TypedDict):
    name: str
    quotas: dict[str, int | float]
    used: dict[str, int | float]
    namespaces: list[NamespaceUsage]


class TiedCertificate(TypedDict):
    holder: str
    issuer: str
    serial: str
    fingerprint: str


class TokenInfo(TypedDict):
    id: str
    name: str
    owner: str
    creator: str
    namespace: NotRequired[str]
    state: str
    refused: NotRequired[str]
    suspended: NotRequired[bool]
    scope: list[str] | None
    allowed_cidrs: list[str]
    renewers: list[str]
    version: int
    issued_at_ms: int
    expires_at_ms: int
    max_expires_at_ms: int
    old_secret_until_ms: int | None
    revoked_at_ms: int | None
    last_used_at_ms: int | None
    last_used_from: str
    owner_groups: NotRequired[list[str]]
    may_escape_denials: NotRequired[bool]
    derived_from: NotRequired[str]
    certificate: NotRequired[TiedCertificate | None]
    unheard_nodes: NotRequired[list[int]]


class TokenSecret(TypedDict):
    info: TokenInfo
    token: str
    kafka_password: str
    warning: NotRequired[str]
    owner_warning: NotRequired[str]
    unheard_nodes: NotRequired[list[int]]


class TopicDescription(TypedDict):
    name: str
    partitions: int
    replication_factor: int
    internal: bool
    settings: dict[str, str | None] | None
    records: int | None
    size_bytes: int | None
    mirror: NotRequired[bool]
    exported_to: NotRequired[list[str]]


class TopicKeysInfo(TypedDict):
    topic: str
    topic_id: str
    key_name: str
    encrypted: bool
    topic_key: str | None
    topic_keys: int
    keks: list[str]
    segments: int
    bytes: int
    plain_segments: int
    plain_bytes: int
    may_hold_plain: bool
    plaintext_history: bool
    remote_keys: list[str]
    plain_objects: bool
    newest_percent: float
    reencrypting: bool
    problem: str


class TopicMasks(TypedDict):
    on_read: bool
    keys_on_read: bool
    on_write: bool
    on_detection: bool
    write_mask_removed_ms: int | None
    compacted: bool
    erased: bool
    erasable: bool
    untrimmed_since_ms: int | None
    key_form: NotRequired[str]
    key_form_of_masks: NotRequired[str]
    columns: NotRequired[MaskedColumns | None]


class TopicTiers(TypedDict):
    partitions: list[LocalStart]


class TrailCoverage(TypedDict):
    tenant: str
    complete_until: str
    next_sequence: NotRequired[int]
    events: NotRequired[list[str]]
    nodes: NotRequired[dict[str, bool]]
    connected: list[list[str | int]]
    all_tokens: bool


class TrailKey(TypedDict):
    node: int
    key_id: str
    pem: str


class TrailKeys(TypedDict):
    items: list[TrailKey]


class TrailLine(TypedDict):
    offset: int
    node: int
    line: str


class TrailLines(TypedDict):
    items: list[TrailLine]
    start: int
    end: int


class TransactionDetails(TypedDict):
    id: str
    state: str
    producer_id: int
    producer_epoch: int
    timeout_ms: int
    open_for_ms: int | None
    partitions: dict[str, list[int]]


class TransactionInfo(TypedDict):
    id: str
    state: str
    producer_id: int
    producer_epoch: int
    timeout_ms: int
    open_for_ms: int | None


class TransformCredential(TypedDict):
    token_id: str
    token: str
    kafka_user: str
    kafka_password: str


class TransformInfo(TypedDict):
    name: str
    serial: int
    state: str
    reason: str
    changed_at_ms: int
    restores: int | None
    lag: int | None
    skipped: int
    newly_skipped: int
    offsets_lost: bool
    module: str
    version: int
    sha256: str
    input: str
    outputs: list[str]
    on_error: str
    dead_letter: str | None
    start: str
    partitioner: str
    fuel: int
    memory_bytes: int
    output_bytes: int
    timeout_ms: int
    deployer: str
    unheard_nodes: NotRequired[list[int]]


class TransformLogLine(TypedDict):
    at_ms: int
    serial: int
    runner: str
    text: str


class TransformLogs(TypedDict):
    items: list[TransformLogLine]
    withheld: int
    missing_nodes: list[int]


class TrialRecord(TypedDict):
    partition: NotRequired[int | None]
    offset: NotRequired[int | None]
    seen: RecordShown | None
    withheld_by: NotRequired[str | None]
    on_write: NotRequired[WriteShown | None]


class TrustedClock(TypedDict):
    node_id: int
    now_ms: int
    nodes: list[NodeClock]


class Unheard(TypedDict):
    unheard_nodes: list[int]


class UnknownExpiry(TypedDict):
    node_id: int
    reason: str


class UserInfo(TypedDict):
    name: str
    enabled: bool
    groups: list[str]
    roles: list[str]
    source: str
    mechanisms: dict[str, int]
    super_user: bool
    acts_as_super_user: NotRequired[bool]
    unheard_nodes: NotRequired[list[int]]


class UserRights(TypedDict):
    rights: list[str]
    references: list[str]
    tokens: list[str]
    lockouts: NotRequired[list[str]]
    after_deletion: NotRequired[list[str]]


class VerdictInfo(TypedDict):
    engine: str
    verdict: str
    rule: str
    reason: str


class Verification(TypedDict):
    findings: list[FindingInfo]
    whole: NotRequired[bool]
    files: NotRequired[int]
    lines: NotRequired[int]
    checkpoints: NotRequired[int]
    dropped_events: NotRequired[int]
    removed: NotRequired[str]
    head: NotRequired[str]


class WasmKeyInfo(TypedDict):
    key_id: str
    pem: str
    cluster_id: str
    realm: str
    successions: list[str]


class WasmModuleInfo(TypedDict):
    name: str
    version: int
    sha256: str
    vendor: str
    size: int
    imported_at_ms: int
    problem: str


class WasmRevocationInfo(TypedDict):
    sha256: str
    modules: list[str]
    reason: str
    revoked_at_ms: int
    unheard_nodes: NotRequired[list[int]]


class WasmVendorInfo(TypedDict):
    key_id: str
    name: str
    trusted_at_ms: int


class WayIn(TypedDict):
    admin: NotRequired[str | None]
    password: NotRequired[str | None]
    invitation: NotRequired[str | None]
    invitation_expires_at_ms: NotRequired[int | None]
    unheard_nodes: NotRequired[list[int]]


class WeakRack(TypedDict):
    rack: str
    voters: NotRequired[bool]
    internal: NotRequired[Affected]
    topics: NotRequired[Affected]


class WhoCanAnswer(TypedDict):
    action: str
    resource: str
    address: str
    holders: list[HolderInfo]
    complete: bool
    exported_to: NotRequired[list[str]]
    left_out: NotRequired[list[str]]


class WriteShown(TypedDict):
    refused: str | None
    warnings: list[str]
    masked: bool
    stored: RecordShown | None


class WrittenPii(TypedDict):
    field: str
    pattern: str
    severity: str
    count: int
    topic: str
    rule: str
    action: str
    principal: str
    last_ms: int
