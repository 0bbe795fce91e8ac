"""The manual page of every limit, made from the constants and settings that hold them. Pure text;
`tools/write_docs.py` writes it."""

from __future__ import annotations

from importlib import import_module
from operator import attrgetter
from typing import Any, Final, NamedTuple

from rivven.audit.events import TEXT_CHARS_MAX
from rivven.audit.syslog_sink import MESSAGE_BYTES_MAX
from rivven.config.broker_settings import BROKER_SETTINGS
from rivven.config.topic_settings import TOPIC_SETTINGS
from rivven.telemetry.redaction import TEXT_CHARACTERS_MAX

CLOSED: Final = "the connection is closed"
DROPPED: Final = "the metrics push is dropped and counted"
NO_SESSION: Final = "session id 0: the client sends full requests"
START: Final = "exit code 3; the error names file and key"
FILE: Final = "at start: exit code 3; later: the last valid content stays in force, the log says why"
INVALID: Final = "`INVALID_REQUEST` (42); 422"
LOGIN: Final = "`SASL_AUTHENTICATION_FAILED` (58)"
LOGIN_401: Final = "`SASL_AUTHENTICATION_FAILED` (58); 401"
POLICY: Final = "`POLICY_VIOLATION` (44); 422"
NOT_UNDERSTOOD: Final = "`INVALID_RECORD` (87); on read the record is withheld"

NINE_TENTHS: Final = "nine tenths"
WITH_GROWTH: Final = "nine tenths; its existing groups may grow by a quarter more"

OF_ITS_TOPICS: Final = (
    "nine tenths, over the topics that it may create or alter; with Create on the root's cluster, all"
)
FIXED: Final = "a fixed limit, listed under Other limits"
GIVES_WAY: Final = "all; when full, the principal with the most is evicted first"
IN_TURN: Final = "round robin"
ONE_MORE: Final = "all, round robin; an extra thread serves other principals"
TOPICS_IN_TURN: Final = "stored data has no principal; topics take turns"

ADMINISTRATORS: Final = "none: only administrators add to it"
NO_LOGIN: Final = "none: nobody logs in there"
NO_PRINCIPAL_STORED: Final = "none: only writers of that partition add to it, and the log stores no principal"
WITHOUT_SHARE: Final = (ADMINISTRATORS, NO_LOGIN, NO_PRINCIPAL_STORED)
"""The only reasons why a pool may have no share."""


class Limit(NamedTuple):
    """A bound on one thing, which `what` names. Anything that all users draw from is a `Pool` instead.

    `source` is ``module:CONSTANT`` below `rivven`, ``module:Class.field`` for a default, or the name of a
    broker or topic setting.
    """

    what: str
    source: str
    refusal: str
    unit: str = ""
    setting: str = ""
    """The key of the configuration file, where there is one besides the broker setting."""


class Pool(NamedTuple):
    """Something that all principals draw from. `source` names the bound, as in `Limit`."""

    what: str
    source: str
    refusal: str
    unit: str = ""
    setting: str = ""
    share: str = NINE_TENTHS
    """What one principal gets of it."""
    kept_in: str = ""
    """The modules below `rivven` that keep principals to their share, separated by spaces."""


L: Final = Limit

LIMITS: Final[dict[str, tuple[Limit, ...]]] = {
    "Topics and records": (
        L(
            "a topic name with its namespace prefix, in a placement route",
            "cluster.metadata.topic_names:STORED_CHARACTERS_MAX",
            "422",
            "characters",
        ),
        L("topic exports of a namespace", "cluster.metadata.tenants.sharing:EXPORTS_MAX", POLICY),
        L("masks that a topic export lifts", "cluster.metadata.tenants.sharing:UNMASK_MAX", "422"),
        L(
            "data that one masked fetch reads from a partition, unless its first batch is larger",
            "features.data_rules.topic_rules:READ_BYTES_MAX",
            "the next fetch gets the rest",
            "bytes",
        ),
        L("topic imports of a namespace", "cluster.metadata.tenants.sharing:IMPORTS_MAX", POLICY),
        L(
            "partitions of a topic",
            "cluster.metadata.topics:PARTITIONS_PER_TOPIC_MAX",
            "`INVALID_PARTITIONS` (37)",
        ),
        L(
            "one change of a cluster's metadata",
            "machine.replicated:ENTRY_BYTES_MAX",
            "`KAFKA_STORAGE_ERROR` (56)",
            "bytes",
        ),
        L(
            "name of a topic",
            "cluster.metadata.topic_names:NAME_CHARACTERS_MAX",
            "`INVALID_TOPIC_EXCEPTION` (17)",
            "characters",
            "validation.topic_name.max_length",
        ),
        L(
            "a record batch",
            "max.message.bytes",
            "`MESSAGE_TOO_LARGE` (10)",
            "bytes",
            "limits.max_message_size",
        ),
        L(
            "records of a batch whose offsets need correcting",
            "records.record_checks:RENUMBERED_RECORDS_MAX",
            "`MESSAGE_TOO_LARGE` (10)",
        ),
        L(
            "record headers of a batch that needs the slower validation in Python",
            "records.record_checks:HEADERS_MAX",
            "`MESSAGE_TOO_LARGE` (10)",
        ),
        L(
            "a batch when decompressed",
            "records.compression:INFLATE_BYTES_MAX",
            "`MESSAGE_TOO_LARGE` (10)",
            "bytes",
        ),
        L(
            "metadata string of a committed offset",
            "offset.metadata.max.bytes",
            "`OFFSET_METADATA_TOO_LARGE` (12)",
            "bytes",
        ),
    ),
    "Requests and connections": (
        L("a request", "socket.request.max.bytes", CLOSED, "bytes", "limits.max_batch_size"),
        L("a request before login", "sasl.server.max.receive.size", CLOSED, "bytes"),
        L("a request other than Produce", "protocol.codec:MAX_STRUCTURED_BYTES", CLOSED, "bytes"),
        L(
            "requests in flight on a connection",
            "config.limits:LimitsConfig.requests_in_flight_per_connection",
            "the connection is not read",
            "",
            "limits.requests_in_flight_per_connection",
        ),
        L(
            "TLS traffic without application data on a connection",
            "server.transport:DATALESS_BYTES_MAX",
            CLOSED,
            "bytes",
        ),
        L("array elements in one request", "protocol.parse_compiler:MAX_ELEMENTS", CLOSED),
        L("partitions of a fetch session", "api.fetch_sessions:PARTITIONS_OF_ONE_MAX", NO_SESSION),
    ),
    "Streams groups": (
        L("members of a streams group", "group.streams.max.size", "`GROUP_MAX_SIZE_REACHED` (81)"),
        L(
            "subtopologies of a topology",
            "api.streams.heartbeat_parser:SUBTOPOLOGIES_MAX",
            "`STREAMS_INVALID_TOPOLOGY` (130)",
        ),
        L(
            "topics and their settings in a topology",
            "api.streams.heartbeat_parser:ENTRIES_MAX",
            "`STREAMS_INVALID_TOPOLOGY` (130)",
        ),
        L(
            "tasks of a topology",
            "groups.streams.topology:TASKS_MAX",
            "the status `INCORRECTLY_PARTITIONED_TOPICS`",
        ),
        L(
            "an id, host, tag or setting in a heartbeat",
            "api.streams.heartbeat_parser:TEXT_BYTES_MAX",
            "`INVALID_REQUEST` (42)",
            "bytes",
        ),
        L("tags of a member", "api.streams.heartbeat_parser:TAGS_MAX", "`INVALID_REQUEST` (42)"),
    ),
    "Share groups": (
        L("members of a share group", "group.share.max.size", "`GROUP_MAX_SIZE_REACHED` (81)"),
        L("topics of a member", "api.share.groups:TOPICS_MAX", "`INVALID_REQUEST` (42)"),
        L("id of a member", "api.share.groups:MEMBER_ID_BYTES_MAX", "`INVALID_REQUEST` (42)", "bytes"),
        L("in-flight records of a partition", "group.share.partition.max.record.locks", "newer records wait"),
        L(
            "records of a partition acknowledged at once",
            "config.broker_settings:SHARE_LOCKS_MAX",
            "`INVALID_REQUEST` (42)",
        ),
        L("deliveries of a record", "group.share.delivery.count.limit", "the record is not delivered again"),
        L(
            "partitions of a share session",
            "api.share.sessions:PARTITIONS_MAX",
            "`SHARE_SESSION_LIMIT_REACHED` (133)",
        ),
    ),
    "Consumer groups": (
        L("members of a group", "group.max.size", "`GROUP_MAX_SIZE_REACHED` (81)"),
        L("members of a KIP-848 group", "group.consumer.max.size", "`GROUP_MAX_SIZE_REACHED` (81)"),
        L("topics named in a heartbeat", "groups.settings:TOPICS_MAX", "`INVALID_REQUEST` (42)"),
        L(
            "a subscription regex",
            "api.listing:PATTERN_CHARACTERS_MAX",
            "`INVALID_REGULAR_EXPRESSION` (128)",
            "characters",
        ),
        L(
            "instructions of a compiled subscription regex",
            "api.listing:PATTERN_STEPS_MAX",
            "`INVALID_REGULAR_EXPRESSION` (128)",
        ),
        L(
            "name of a group with settings",
            "cluster.metadata.group_configs:NAME_CHARACTERS_MAX",
            "`INVALID_REQUEST` (42)",
            "characters",
        ),
        L("name of a group", "groups.settings:NAME_BYTES_MAX", "`INVALID_GROUP_ID` (24)", "bytes"),
        L("assignors of a member", "api.groups:PROTOCOLS_MAX", "`INVALID_REQUEST` (42)"),
        L("members named in one request", "api.groups:MEMBERS_MAX", "`INVALID_REQUEST` (42)"),
        L(
            "metadata of a member, over all assignors",
            "groups.settings:MEMBER_BYTES_MAX",
            "`MESSAGE_TOO_LARGE` (10)",
            "bytes",
        ),
        L(
            "metadata and assignments of a classic group",
            "groups.settings:GROUP_BYTES_MAX",
            "`MESSAGE_TOO_LARGE` (10)",
            "bytes",
        ),
    ),
    "Metrics of clients": (
        L(
            "name or value of a subscription",
            "cluster.metadata.client_metrics:TEXT_CHARACTERS_MAX",
            "`INVALID_REQUEST` (42)",
            "characters",
        ),
        L(
            "a metrics push, also when decompressed",
            "api.client_metrics.sink:PUSH_BYTES_MAX",
            "`TELEMETRY_TOO_LARGE` (118)",
            "bytes",
        ),
        L("distinct OTLP resources in a metrics push", "telemetry.client_export:RESOURCES_MAX", DROPPED),
        L(
            "queued metrics pushes of one principal",
            "api.client_metrics.sink:PRINCIPAL_BYTES_MAX",
            DROPPED,
            "bytes",
        ),
    ),
    "Transactions": (
        L("a transactional id", "transactions.machine:ID_BYTES_MAX", "`INVALID_REQUEST` (42)", "bytes"),
        L("partitions of a transaction", "transactions.machine:PARTITIONS_MAX", "`POLICY_VIOLATION` (44)"),
        L(
            "timeout of a transaction",
            "transaction.max.timeout.ms",
            "`INVALID_TRANSACTION_TIMEOUT` (50)",
            "ms",
        ),
    ),
    "Tenants": (
        L(
            "name of a tenant or a namespace",
            "cluster.metadata.tenants.realms:NAME_CHARACTERS_MAX",
            "422",
            "characters",
        ),
        L(
            "ownership labels in one step of `rivven apply`",
            "cluster.metadata.ownership.labels:MARKS_PER_STEP_MAX",
            "422",
        ),
        L("identity providers of a tenant", "cluster.metadata.tenants.idp_issuers:TENANT_ISSUERS_MAX", "422"),
        L(
            "settings of a tenant's identity provider",
            "cluster.metadata.tenants.idp_issuers:ISSUER_BYTES_MAX",
            "422",
            "bytes",
        ),
        L(
            "concurrent JWKS fetches for a tenant",
            "features.tenants.issuer_guard:FETCHES_OF_A_TENANT_MAX",
            "the JWKS fetch waits",
        ),
        L(
            "(action, object) pairs in a token exchange",
            "features.tenants.token_exchange:WISHES_MAX",
            "422; 400",
        ),
        L(
            "`perms` of an exchanged token",
            "features.tenants.token_exchange:SCOPE_CHARACTERS_MAX",
            "422; 400",
            "characters",
        ),
        L("form body of an OAuth token request", "http.admin.oauth:FORM_BYTES_MAX", "413", "bytes"),
        L("exports and imports of a tenant", "cluster.metadata.tenants.counts:SHARINGS_MAX", POLICY),
        L("allowed networks of a tenant", "cluster.metadata.tenants.realms:NETWORKS_MAX", "422"),
        L(
            "name of a tenant's key",
            "cluster.metadata.tenants.realms:KEY_CHARACTERS_MAX",
            "422",
            "characters",
        ),
        L("first administrators of a tenant", "features.tenants.routes.admins:ADMINS_MAX", "422"),
    ),
    "Users, ACLs and quotas": (
        L(
            "name of a user",
            "cluster.metadata.users:USER_CHARACTERS_MAX",
            "`UNACCEPTABLE_CREDENTIAL` (93)",
            "characters",
        ),
        L(
            "name of a user made over the Admin API",
            "identity.users:USER_NAME_LENGTH_MAX",
            "422",
            "characters",
        ),
        L("a password", "identity.passwords:PASSWORD_LENGTH_MAX", "422; exit code 2", "characters"),
        L(
            "salt of a credential",
            "cluster.metadata.users:SALT_BYTES_MAX",
            "`UNACCEPTABLE_CREDENTIAL` (93)",
            "bytes",
        ),
        L("hash rounds of a credential", "protocol.scram:ITERATIONS_MAX", "`UNACCEPTABLE_CREDENTIAL` (93)"),
        L("groups of a user", "cluster.metadata.users:GROUPS_PER_USER_MAX", "422"),
        L("name of a user's group", "cluster.metadata.users:GROUP_CHARACTERS_MAX", "422", "characters"),
        L(
            "resource or principal of an ACL",
            "cluster.metadata.acls:NAME_CHARACTERS_MAX",
            "`INVALID_REQUEST` (42)",
            "characters",
        ),
        L("permissions of a role", "cluster.metadata.roles:PERMISSIONS_MAX", "422"),
        L(
            "members in one grant or revocation of a role",
            "cluster.metadata.roles:MEMBERS_PER_COMMAND_MAX",
            "422",
        ),
        L("description of a role", "cluster.metadata.roles:DESCRIPTION_LENGTH_MAX", "422", "characters"),
        L(
            "name of an entity with quotas",
            "cluster.metadata.quotas:NAME_CHARACTERS_MAX",
            INVALID,
            "characters",
        ),
        L(
            "the value or reason of a revocation",
            "cluster.metadata.revocations:TEXT_MAX",
            "422",
            "characters",
        ),
    ),
    "Tokens": (
        L("valid tokens of one owner", "cluster.metadata.tokens:TOKENS_PER_OWNER_MAX", POLICY),
        L("life of a token", "cluster.metadata.tokens:LIFETIME_MAX_MS", INVALID, "ms"),
        L("life of the old secret after a rotation", "cluster.metadata.tokens:OVERLAP_MAX_MS", "422", "ms"),
        L("label of a token", "cluster.metadata.tokens:LABEL_CHARACTERS_MAX", INVALID, "characters"),
        L("renewers of a token", "cluster.metadata.tokens:RENEWERS_MAX", INVALID),
        L("entries of a token's scope", "cluster.metadata.tokens:SCOPE_ENTRIES_MAX", "422"),
        L(
            "one entry of a token's scope",
            "cluster.metadata.tokens:SCOPE_CHARACTERS_MAX",
            "422",
            "characters",
        ),
        L("address ranges of a token", "cluster.metadata.tokens:CIDRS_MAX", "422"),
        L(
            "each name of the JWT or certificate that creates a token",
            "cluster.metadata.tokens:ORIGIN_CHARACTERS_MAX",
            INVALID,
            "characters",
        ),
    ),
    "Avro": (
        L(
            "an Avro schema with its references",
            "schemas.avro.model:RESOLVED_BYTES_MAX",
            "42201",
            "characters",
        ),
        L("fields of a record in Avro", "schemas.avro.model:FIELDS_MAX", "42201"),
        L("a name or a namespace in Avro", "schemas.avro.model:NAME_LENGTH_MAX", "42201", "characters"),
        L(
            "fields of an Avro schema, times their aliases and tags",
            "schemas.avro.table:IDENTITIES_MAX",
            "42201",
        ),
        L(
            "the names of a schema's fields and aliases",
            "schemas.avro.table:_IDENTITY_CHARACTERS_MAX",
            "42201",
            "characters",
        ),
        L("steps to check the defaults of a schema", "schemas.avro.checks:DEFAULT_STEPS_MAX", "42201"),
        L(
            "steps of one comparison of Avro schemas",
            "schemas.avro.compatibility:COMPARISON_STEPS_MAX",
            "42201",
        ),
        L(
            "elements of an Avro value that is decoded for display",
            "schemas.avro.values:VALUES_MAX",
            "the value is shown undecoded",
        ),
        L(
            "digits of a decimal that is shown as a text",
            "schemas.avro.logical:_DIGITS_MAX",
            "it is shown in base64",
        ),
        L(
            "zero-length array items in an Avro value",
            "rules.walk_avro:EMPTY_ITEMS_MAX",
            "the record is refused or withheld",
        ),
        L(
            "field positions that data rules track in an Avro schema",
            "rules.walk_avro:PLACES_MAX",
            "the record is refused or withheld",
        ),
    ),
    "Protobuf": (
        L(
            "a schema with all that it imports",
            "schemas.protobuf.compiler:COMPILED_BYTES_MAX",
            "42201",
            "bytes",
        ),
        L(
            "processor time of one run of the compiler",
            "schemas.protobuf.compiler:COMPILER_SECONDS_MAX",
            "42201",
            "s",
        ),
        L(
            "memory of one run of the compiler",
            "schemas.protobuf.compiler:COMPILER_BYTES_MAX",
            "42201",
            "bytes",
        ),
        L(
            "output of one run of the compiler",
            "schemas.protobuf.compiler:_DESCRIPTORS_BYTES_MAX",
            "42201",
            "bytes",
        ),
        L(
            "a fully qualified name",
            "schemas.protobuf.compiler:FULL_NAME_CHARACTERS_MAX",
            "42201",
            "characters",
        ),
    ),
    "JSON Schema and patterns": (
        L("subschemas that apply to one value", "schemas.json.documents:APPLIED_MAX", "42201"),
        L("patterns of a JSON Schema", "schemas.json.validation:PATTERNS_MAX", "42201"),
        L(
            "backtracking steps of a regex on a string",
            "schemas.json.validation:BACKTRACKS_MAX",
            "the value counts as invalid",
        ),
        L(
            "one regex of a JSON Schema, compiled",
            "schemas.json.validation:_PATTERN_BYTES_MAX",
            "42201",
            "bytes",
        ),
        L(
            "all compiled regexes of a schema; each gets an equal part",
            "schemas.json.validation:_PATTERNS_BYTES_MAX",
            "42201",
            "bytes",
        ),
        L("steps of one comparison of JSON Schemas", "schemas.json.comparison:STEPS_MAX", "42201"),
        L(
            "schema alternatives tried to name an invalid field",
            "schemas.json.validation:_EXPLAINED_STEPS_MAX",
            "the refusal names no field",
        ),
        L(
            "exact field paths that tags resolve to in a JSON Schema",
            "schemas.json.tags:_POINTERS_MAX",
            "a tag covers its field's name at any depth",
        ),
        L(
            "matches of a pattern in one text",
            "rules.patterns:MATCHES_MAX",
            "the last match extends to the end of the text",
        ),
        L(
            "a PII match that is validated further",
            "rules.patterns:_CHECKED_BYTES_MAX",
            "a longer match counts as a finding",
            "bytes",
        ),
        L("patterns in a section `pii_detection`", "config.governance:_PATTERNS_MAX", START),
    ),
    "Schema registry": (
        L("a schema with its metadata and rules", "schemas.schema:SCHEMA_BYTES_MAX", "42209", "bytes"),
        L("references of a schema", "schemas.schema:REFERENCES_MAX", "42209"),
        L("levels of nesting in a schema", "schemas.schema:NESTING_MAX", "42201"),
        L(
            "direct and indirect references of a schema",
            "features.registry.registration_routes:NEEDED_SCHEMAS_MAX",
            "42209",
            "schemas",
        ),
        L(
            "total size of the schemas that a schema references",
            "features.registry.registration_routes:NEEDED_BYTES_MAX",
            "42209",
            "bytes",
        ),
        L("parts of a sample value", "schemas.sampling:_STEPS_MAX", "the console offers no sample"),
        L("name of a subject", "features.registry.request:SUBJECT_BYTES_MAX", "42208", "bytes"),
        L("versions of a subject", "cluster.metadata.registry.subjects:SUBJECT_VERSIONS_MAX", "42202"),
        L(
            "a schema id or a version number",
            "cluster.metadata.registry.subjects:NUMBER_MAX",
            "42207 or 42202",
        ),
        L(
            "body of one change of registry settings",
            "features.registry.management_routes:SETTINGS_BYTES_MAX",
            "42209",
            "bytes",
        ),
        L("schemas in one listing", "features.registry.read_routes:LISTING_BYTES_MAX", "42209", "bytes"),
        L(
            "attempts of a registration that races with others",
            "features.registry.registration_routes:TRIES_MAX",
            "50002",
        ),
        L(
            "time to parse or compare a schema",
            "features.registry.backend:SCHEMA_SECONDS_MAX",
            "42209",
            "seconds",
        ),
        L("paths and tags of a schema's fields", "schemas.jobs:SHAPE_BYTES_MAX", "42201", "bytes"),
        L("memory of a worker that parses schemas", "schemas.jobs:SCHEMA_MEMORY_MAX", "42209", "bytes"),
        L(
            "deleted schema ids that a namespace protects from reuse by imports",
            "cluster.metadata.registry.index:RETIRED_IDS_MAX",
            "the oldest is forgotten",
        ),
    ),
    "Settings of bridges": (
        L(
            "topic and group patterns of a bridge",
            "cluster.metadata.mirrors.bridges:BRIDGE_PATTERNS_MAX",
            "422",
        ),
        L(
            "topics, groups or masks in a consent (the source's permission to copy)",
            "features.bridges.serving.routes:CONSENT_PATTERNS_MAX",
            "422",
        ),
        L("regions of a tenant, or in `allowed_regions`", "text:REGIONS_MAX", "422; the node does not start"),
        L(
            "distinct region refusals audited for a tenant in a minute",
            "rights.regions:REFUSALS_MAX",
            "further refusals are only counted",
        ),
        L(
            "(bridge, topic) pairs that a source collects for one minute's audit events",
            "features.bridges.serving.readers:READINGS_MAX",
            "the events are written early",
        ),
        L(
            "rules and schemas of a bridged topic",
            "features.bridges.serving.policy:TERMS_BYTES_MAX",
            "copying of the topic pauses; the status says why",
            "bytes",
        ),
        L(
            "topics with rules, schemas or regions that a node copies from one node",
            "features.bridges.policy_sync:STAMPS_MAX",
            "further topics wait; divide them among bridges",
        ),
        L(
            "client properties for a source cluster",
            "features.bridges.service:PROPERTY_CHARACTERS_MAX",
            "422",
            "characters",
        ),
        L("`bootstrap.servers` of a source", "features.bridges.properties:BOOTSTRAP_SERVERS_MAX", "422"),
        L(
            "brokers of a source cluster",
            "features.bridges.source:SOURCE_NODES_MAX",
            "the bridge pauses; its status says why",
        ),
        L(
            "a source cluster's response other than Fetch",
            "features.bridges.connection:SOURCE_ANSWER_BYTES_MAX",
            "the bridge pauses; its status says why",
            "bytes",
        ),
        L(
            "array elements in a source cluster's response",
            "features.bridges.connection:SOURCE_ELEMENTS_MAX",
            "the bridge pauses; its status says why",
        ),
        L(
            "Fetch responses that a node buffers for one bridge",
            "features.bridges.fetcher:BRIDGE_ANSWERS_BYTES_MAX",
            "further responses wait, and a larger one is refused",
            "bytes",
        ),
        L(
            "an offset gap that a mirror skips",
            "features.bridges.partition_mirror:LEAP_MAX",
            "copying of the partition stops",
        ),
        L(
            "accepted offset gaps of a mirror partition",
            "cluster.metadata.mirrors.bridges:GAPS_MAX",
            "older gaps stay only in the audit trail",
        ),
    ),
    "Source connectors": (
        L(
            "a text in a source connector's status report",
            "http.admin.sources:REPORT_CHARACTERS_MAX",
            "the runner truncates it",
            "characters",
        ),
    ),
    "Deployments of transforms": (
        L("outputs of a transform", "features.transforms.routes.models:OUTPUTS_MAX", "422"),
        L(
            "lines in the logs of one transform",
            "features.transforms.routes.models:LOG_LINES_MAX",
            "the oldest line is dropped",
        ),
        L(
            "one log line of a transform",
            "features.transforms.routes.models:LOG_CHARACTERS_MAX",
            "the runner truncates it",
            "characters",
        ),
    ),
    "Data rules": (
        L(
            "one revision of the data rules, as JSON",
            "cluster.metadata.data_rules:REVISION_KIB_MAX",
            "422",
            "KiB",
        ),
        L(
            "revisions of a namespace's or the root's rules",
            "cluster.metadata.data_rules:REVISIONS_MAX",
            "the oldest is forgotten",
        ),
        L("levels of nesting in a key or value", "rules.walker:NESTING_MAX", NOT_UNDERSTOOD),
        L(
            "levels of JSON nested inside a JSON string",
            "rules.walk_json:TEXT_LEVELS_MAX",
            "deeper JSON with a masked field's name is withheld or refused",
        ),
        L(
            "possible field paths examined in a string with malformed JSON",
            "rules.walk_json:_REACHED_MAX",
            NOT_UNDERSTOOD,
        ),
        L(
            "the schema in a Connect envelope",
            "rules.envelopes:SCHEMA_BYTES_MAX",
            "the envelope is masked as plain JSON",
            "bytes",
        ),
        L("a masked `fixed` field in an Avro key", "rules.masks:SHUFFLED_BYTES_MAX", NOT_UNDERSTOOD, "bytes"),
        L(
            "pairs of topic and rule in one metric",
            "telemetry.metrics:RULE_SERIES_MAX",
            "the series that was idle longest is dropped",
        ),
        L(
            "topics that one scrape names for the root, and as many for the tenants",
            "telemetry.topic_metrics:TOPICS_SHOWN_MAX",
            "the smaller and quieter ones count as `(others)`",
        ),
        L(
            "schema text of a subject that is searched for masked fields",
            "cluster.metadata.registry.guards:SEARCHED_CHARACTERS_MAX",
            "under a mask, no version of a larger subject is deleted permanently",
            "bytes",
        ),
        L(
            "headers of a record that data rules cover",
            "rules.walk_records:RECORD_HEADERS_MAX",
            NOT_UNDERSTOOD,
        ),
        L(
            "processor time of the data rules for one batch",
            "features.data_rules.jobs:BATCH_SECONDS_MAX",
            "the batch is refused on write, and withheld from masked readers",
            "seconds",
        ),
        L(
            "a value that is validated against a JSON Schema",
            "rules.payloads:CHECKED_JSON_BYTES_MAX",
            "the value counts as invalid",
            "bytes",
        ),
        L(
            "growth of one record through masking",
            "rules.masks:RECORD_GROWTH_BYTES_MAX",
            NOT_UNDERSTOOD,
            "bytes",
        ),
        L(
            "states of the field matcher for a topic's data rules",
            "rules.selection:STEPS_KEPT_MAX",
            NOT_UNDERSTOOD,
        ),
        L("unknown schema ids looked up for one batch", "rules.catalog:STRANGE_IDS_MAX", NOT_UNDERSTOOD),
        L(
            "schema versions in other subjects that a mask reads to follow renamed fields",
            "rules.rule:RELATIVES_MAX",
            NOT_UNDERSTOOD,
        ),
        L(
            "a path in `metadata.tags`",
            "schemas.tag_paths:_CHARACTERS_MAX",
            "only the end of a longer path must match",
            "characters",
        ),
        L(
            "steps to match the `metadata.tags` of a JSON Schema",
            "schemas.json.tags:_MATCHING_STEPS_MAX",
            "further paths with wildcards inside tag the whole value",
        ),
        L(
            "topics checked against the masks at one change of data rules",
            "features.data_rules.mask_review:TOPICS_MAX",
            "a warning says that further topics are unchecked",
        ),
        L(
            "a host name that the mask placeholder `{domain}` shows",
            "rules.masks:_HOST_BYTES_MAX",
            "the placeholder stays empty",
            "bytes",
        ),
        L("a mask's pattern", "rules.rule:MASK_PATTERN_BYTES_MAX", "422", "bytes"),
        L("patterns that cover one topic", "rules.rule:RULE_PATTERNS_MAX", "422"),
        L("the `regex` of a pattern", "rules.document:REGEX_BYTES_MAX", "422", "bytes"),
        L(
            "distinct patterns and per-topic pattern sets in a revision",
            "features.data_rules.review:PATTERN_SETS_MAX",
            "422",
        ),
        L("records in a dry run of data rules", "features.data_rules.routes.models:TRIAL_RECORDS_MAX", "422"),
        L(
            "stored records sampled for a dry run",
            "features.data_rules.sample:SAMPLE_BYTES_MAX",
            "further records are left out",
            "bytes",
        ),
        L(
            "headers of a stored record in a dry run",
            "rules.review:SAMPLE_HEADERS_MAX",
            "the record is left out",
        ),
    ),
    "Admin API": (
        L("body of a request", "http.admin.hygiene:BODY_BYTES_MAX", "413", "bytes"),
        L("body of a request that imports a module", "http.admin.hygiene:UPLOAD_BYTES_MAX", "413", "bytes"),
        L("code of a Wasm module", "rivven_keys.wasm_signatures:MODULE_BYTES_MAX", "413 or 422", "bytes"),
        L("sections of a Wasm module", "rivven_keys.wasm_signatures:SECTIONS_MAX", "422"),
        L("a signature of a Wasm module", "rivven_keys.wasm_signatures:SIGNATURE_BYTES_MAX", "422", "bytes"),
        L("a Wasm module with its signatures", "rivven_keys.wasm_signatures:FILE_BYTES_MAX", "413", "bytes"),
        L(
            "signing key rotations that a transform runner follows from its pinned key",
            "cluster.metadata.wasm:SUCCESSIONS_MAX",
            "the runner must pin a newer key",
        ),
        L("headers of a request", "http.admin.hygiene:HEADERS_MAX", "431"),
        L("headers and path of a request", "http.connection:HEAD_BYTES_MAX", "431", "bytes"),
        L("time for the headers of a request", "http.connection:HEAD_SECONDS_MAX", CLOSED, "seconds"),
        L("time for the body of a request", "http.admin.hygiene:BODY_SECONDS_MAX", "408", "seconds"),
        L("time until the end of an answer", "http.connection:REQUEST_SECONDS_MAX", CLOSED, "seconds"),
        L("key of a cache", "features.caches.routes:KEY_BYTES_MAX", "422", "bytes"),
        L("items of one page", "http.admin.pages:LIMIT_MAX", "422"),
        L("events of one audit search", "http.admin.audit:LIMIT_MAX", "422"),
        L(
            "events queued for one tenant's audit trail",
            "features.tenants.audit.writer:TENANT_EVENTS_MAX",
            "further events are only counted",
        ),
        L(
            "lines of a tenant's audit trail in one search",
            "features.tenants.audit.reader:SEARCH_LINES_MAX",
            "older lines are left out",
        ),
        L(
            "lines of a tenant's audit trail in one verification",
            "features.tenants.audit.reader:VERIFY_LINES_MAX",
            "older lines are left out",
        ),
        L(
            "topics listed in a tenant's erasure certificate",
            "cluster.metadata.tenants.deletions:TOPICS_LISTED_MAX",
            "further topics are only counted",
        ),
    ),
    "Console": (
        L(
            "an identity provider's response that finishes a single sign-on",
            "http.console.application:RETURNED_BYTES_MAX",
            "413",
            "bytes",
        ),
        L("sessions of a person", "http.console.logins:LOGINS_PER_PRINCIPAL_MAX", "the oldest session ends"),
        L(
            "concurrent message searches of a person",
            "http.console.messages:SEARCHES_PER_PRINCIPAL_MAX",
            "429",
        ),
        L("key of a message that is produced", "http.console.records:KEY_BYTES_MAX", "422", "bytes"),
    ),
    "Keys of encrypted storage": (
        L("keys of a topic that segments still use", "keys.key_store:KEYS_MAX", "422"),
        L("keys of a keyring file", "rivven_keys.keyring:KEKS_MAX", "422"),
        L("name of a key", "http.admin.keys:KEY_NAME_MAX", "422", "characters"),
    ),
    "Logins": (
        L("single sign-ons that wait for the provider", "http.console.sso:CALLS_MAX", "429"),
        L("waiting single sign-ons from one address", "http.console.sso:CALLS_PER_HOST_MAX", "429"),
        L(
            "finished sign-ons that a node remembers",
            "http.console.sso:USED_TICKETS_MAX",
            "the oldest is forgotten",
        ),
        L("message of PLAIN", "identity.plain:MESSAGE_BYTES_MAX", LOGIN, "bytes"),
        L("message of SCRAM", "protocol.scram:MESSAGE_BYTES_MAX", LOGIN, "bytes"),
        L("JWT", "identity.jwt_format:TOKEN_CHARACTERS_MAX", LOGIN_401, "characters"),
        L(
            "name from a JWT or certificate",
            "identity.external_names:NAME_CHARACTERS_MAX",
            LOGIN_401,
            "characters",
        ),
        L("groups in a JWT", "identity.external_names:GROUPS_MAX", LOGIN_401),
        L("messages of one login", "identity.sasl:TOKENS_MAX", LOGIN),
    ),
    "Between nodes": (
        L(
            "a list of throttled replicas",
            "cluster.metadata.topic_settings:THROTTLED_CHARACTERS_MAX",
            "`INVALID_CONFIG` (40)",
            "characters",
        ),
        L(
            "peer connections of non-members from one address",
            "peers.listening:STRANGERS_PER_ADDRESS_MAX",
            CLOSED,
        ),
        L(
            "time for a peer's TLS handshake and login",
            "peers.listening:LOGIN_SECONDS_MAX",
            CLOSED,
            "seconds",
        ),
        L(
            "clock skew between two nodes",
            "peers.login:CLOCK_OFFSET_SECONDS_MAX",
            "the login fails",
            "seconds",
        ),
        L("frame of a peer login", "peers.wire:LOGIN_FRAME_BYTES_MAX", CLOSED, "bytes"),
        L("frame of a non-member", "peers.wire:GREET_FRAME_BYTES_MAX", CLOSED, "bytes"),
        L("frame of a member", "peers.wire:FRAME_BYTES_MAX", CLOSED, "bytes"),
        L("calls in progress on a connection", "peers.calls:CALLS_MAX", "`BROKER_NOT_AVAILABLE` (8)"),
        L(
            "unsent data on a peer connection",
            "peers.calls:UNSENT_BYTES_MAX",
            "`BROKER_NOT_AVAILABLE` (8)",
            "bytes",
        ),
        L("processes of a machine", "config.processes:PROCESSES_MAX", START, "", "processes.count"),
        L("addresses for joining a cluster", "config.cluster:JOIN_ADDRESSES_MAX", START, "", "cluster.join"),
    ),
    "Configuration": (
        L("configuration file", "config.load:CONFIG_BYTES_MAX", START, "bytes"),
        L("nesting depth of a configuration file", "config.strict_yaml:NESTING_MAX", START),
        L(
            "values behind the aliases of a file for `rivven apply`",
            "config.strict_yaml:ALIASED_VALUES_MAX",
            "exit code 16",
        ),
        L("`RIVVEN_` variables", "config.environment:OVERRIDES_MAX", START),
        L("file of a secret", "rivven_keys.secret_reference:SECRET_BYTES_MAX", START, "bytes"),
        L("listeners", "config.models:LISTENERS_MAX", START, "", "listeners"),
        L("mechanisms of a listener", "config.listeners:MECHANISMS_MAX", START, "", "listeners[].sasl"),
        L("networks of a listener", "config.quotas:NETWORKS_MAX", START, "", "listeners[].allowed_cidrs"),
        L("certificates of a listener", "config.tls:PAIRS_MAX", START, "", "server.tls.certificates"),
        L("host names with certificates of their own", "config.tls:NAMES_MAX", START, "", "server.tls.sni"),
        L("host names of the Admin API", "config.admin:NAMES_MAX", START, "", "admin.names"),
        L("audit outputs", "config.audit:OUTPUTS_MAX", START, "", "audit.output"),
        L("identity providers", "config.oidc:ISSUERS_MAX", START, "", "auth.oidc.issuers"),
        L(
            "audiences of an identity provider",
            "config.oidc:NAMES_MAX",
            START,
            "",
            "auth.oidc.issuers[].audiences",
        ),
        L(
            "group-to-role mappings of an identity provider",
            "config.oidc:GROUP_ROLES_MAX",
            START,
            "",
            "auth.oidc.issuers[].group_roles",
        ),
        L("each URL or name of an identity provider", "config.oidc:TEXT_MAX", START, "characters"),
        L("rules for names in certificates", "config.mtls:RULES_MAX", START, "", "auth.mtls_mapping.rules"),
        L("refused certificates", "config.mtls:DENIED_MAX", START, "", "auth.mtls.denied"),
        L("one certificate mapping rule or deny-list entry", "config.mtls:TEXT_MAX", START, "characters"),
        L(
            "super users of the shadow authorisation",
            "config.policies:SUPER_USERS_MAX",
            START,
            "",
            "authorization.shadow.super_users",
        ),
        L(
            "variants of fake SCRAM challenges for unknown users",
            "config.authentication:DECOY_SHAPES_MAX",
            START,
            "",
            "auth.scram.decoy_shapes",
        ),
        L(
            "pattern for names of topics",
            "config.quotas:PATTERN_CHARACTERS_MAX",
            START,
            "characters",
            "validation.topic_name.pattern",
        ),
        L(
            "each key id or URL of a key provider",
            "config.storage:TEXT_MAX",
            START,
            "characters",
            "storage.encryption.kms.key_id",
        ),
        L(
            "settings of a key provider plugin",
            "config.storage:OPTIONS_MAX",
            START,
            "",
            "storage.encryption.options",
        ),
    ),
    "Files read while running": (
        L("users file", "identity.watched_users:FILE_BYTES_MAX", FILE, "bytes", "auth.users_file"),
        L("password hashes of one user in the users file", "identity.user_files:HASHES_PER_USER_MAX", FILE),
        L("roles or groups of one user in the users file", "identity.user_files:NAMES_PER_USER_MAX", FILE),
        L("roles file", "rights.roles_file:FILE_BYTES_MAX", FILE, "bytes", "authorization.rbac.file"),
        L("roles in the roles file", "rights.roles_file:ROLES_MAX", FILE),
        L("permissions of one role in the roles file", "rights.roles_file:PERMISSIONS_MAX", FILE),
        L("members of all roles in the roles file", "rights.roles_file:MEMBERS_MAX", FILE),
        L(
            "description of one role in the roles file",
            "rights.roles_file:DESCRIPTION_LENGTH_MAX",
            FILE,
            "characters",
        ),
        L("file of Cedar policies", "rights.cedar.policies:FILE_BYTES_MAX", FILE, "bytes"),
        L(
            "files of Cedar policies",
            "rights.cedar.policies:FILES_MAX",
            FILE,
            "",
            "authorization.cedar.policy_dir",
        ),
        L("Cedar policies", "rights.cedar.validated_policies:POLICIES_MAX", FILE),
        L("nesting depth of a Cedar policy", "rights.cedar.nesting:NESTING_MAX", FILE),
        L(
            "certificates refused by a file",
            "identity.denied_certificates:ENTRIES_MAX",
            FILE,
            "",
            "auth.mtls.denied_file",
        ),
        L("file of certificates or a key", "tls.files:PEM_BYTES_MAX", FILE, "bytes"),
        L("file of revocation lists", "tls.files:CRL_BYTES_MAX", FILE, "bytes", "server.tls.crl_path"),
        L("revocation lists in a CRL file", "tls.crls:LISTS_MAX", FILE),
        L("revoked certificates in a CRL file", "tls.crls:ENTRIES_MAX", FILE),
    ),
}

POOLS: Final[dict[str, tuple[Pool, ...]]] = {
    "Coordinators": (
        Pool(
            "waiting joins and other requests, for each partition of a coordinator's topic",
            "machine.runner:WAITING_MAX",
            "`COORDINATOR_NOT_AVAILABLE` (15)",
            kept_in="machine.runner",
        ),
        Pool(
            "transactional ids of a broker",
            "transactional.ids.max.bytes",
            "the user's ids that were unused for an hour expire; if there are none, `POLICY_VIOLATION` (44)",
            "bytes",
            kept_in="shards.pools transactions.machine",
        ),
        Pool(
            "partitions of a broker's open transactions",
            "transactions.machine:OPEN_BYTES_MAX",
            "`POLICY_VIOLATION` (44)",
            "bytes",
            kept_in="shards.pools transactions.machine",
        ),
        Pool(
            "offsets in a broker's open transactions",
            "groups.settings:PENDING_BYTES_MAX",
            "`INVALID_COMMIT_OFFSET_SIZE` (28)",
            "bytes",
            kept_in="shards.pools groups.groups groups.charges",
        ),
        Pool(
            "members of a broker's groups of all types, with subscriptions, metadata, assignments, "
            "waiting joins and pending ids",
            "group.members.max.bytes",
            "`GROUP_MAX_SIZE_REACHED` (81)",
            "bytes",
            share=WITH_GROWTH,
            kept_in="shards.pools groups.groups groups.charges",
        ),
        Pool(
            "a broker's groups, with committed offsets, topologies and the partitions of share groups",
            "group.offsets.max.bytes",
            "`INVALID_COMMIT_OFFSET_SIZE` (28), or `GROUP_MAX_SIZE_REACHED` (81) for a member",
            "bytes",
            share=WITH_GROWTH,
            kept_in="shards.pools groups.groups groups.charges",
        ),
    ),
    "Connections and requests": (
        Pool(
            "connections, each with at most one delayed request",
            "max.connections",
            "the connection is closed; for a principal over its share, after the login",
            "",
            "limits.max_connections",
            share="nine tenths; clients that do not log in may take all",
            kept_in="identity.admission",
        ),
        Pool(
            "connections from one address",
            "max.connections.per.ip",
            "the connection is closed; for a principal over its share, after the login",
            "",
            "limits.max_connections_per_ip",
            share="nine tenths; clients that do not log in may take all",
            kept_in="identity.admission",
        ),
        Pool(
            "memory for requests above 128 KiB",
            "queued.max.request.bytes",
            "the connection is not read until there is room",
            "bytes",
            setting="limits.request_memory_bytes",
            kept_in="api.memory app.handlers",
        ),
        Pool(
            "partitions of fetches that wait for data",
            "api.fetch:WAITING_PARTITIONS_MAX",
            "the fetch is answered at once",
            kept_in="api.fetch",
        ),
        Pool(
            "memory for answers to fetches",
            "config.limits:LimitsConfig.response_memory_bytes",
            "a fetch response has only one batch",
            "bytes",
            setting="limits.response_memory_bytes",
            kept_in="api.memory app.handlers",
        ),
        Pool(
            "memory for the newest batches, shared by topics",
            "config.storage:EncryptionConfig.hot_tail_bytes",
            "consumers read from the disk",
            "bytes",
            setting="storage.encryption.hot_tail_bytes",
            kept_in="log.hot_tail",
        ),
        Pool("fetch sessions", "api.fetch_sessions:SESSIONS_MAX", NO_SESSION, kept_in="api.fetch_sessions"),
        Pool(
            "partitions of all fetch sessions",
            "api.fetch_sessions:PARTITIONS_MAX",
            NO_SESSION,
            kept_in="api.fetch_sessions",
        ),
        Pool(
            "partitions remembered for all fetches without a session",
            "api.fetch_sessions:SESSIONLESS_PARTITIONS_MAX",
            "each such fetch checks all its partitions",
            kept_in="api.fetch_sessions",
        ),
        Pool(
            "share groups that write dead letters at once on a broker",
            "features.dead_letters.service:SENDING_MAX",
            "the others take turns",
            share="four for each writer or tenant",
            kept_in="features.dead_letters.service",
        ),
        Pool(
            "share sessions of a broker",
            "group.share.max.share.sessions",
            "`SHARE_SESSION_LIMIT_REACHED` (133)",
            share=GIVES_WAY,
            kept_in="api.share.sessions",
        ),
        Pool(
            "partitions of all share sessions",
            "api.share.sessions:ALL_PARTITIONS_MAX",
            "`SHARE_SESSION_LIMIT_REACHED` (133)",
            share=GIVES_WAY,
            kept_in="api.share.sessions",
        ),
        Pool(
            "events that wait for the audit trail",
            "config.audit:AuditConfig.queue_events",
            "the event is only counted, or the request waits (`audit.overflow`)",
            setting="audit.queue_events",
            kept_in="audit.trail",
        ),
        Pool(
            "events that wait for the audit trails of tenants",
            "features.tenants.audit.writer:ALL_EVENTS_MAX",
            "the event is only counted",
            kept_in="features.tenants.audit.writer",
        ),
    ),
    "Partitions": (
        Pool(
            "partitions of the broker",
            "cluster.metadata.topics:PARTITIONS_TOTAL_MAX",
            "`POLICY_VIOLATION` (44)",
            share=f"{OF_ITS_TOPICS}; a tenant nine tenths",
            kept_in="api.partition_shares cluster.metadata.tenants.topics",
        ),
        Pool(
            "partitions of a cluster",
            "cluster.metadata.topics:CLUSTER_PARTITIONS_MAX",
            "`POLICY_VIOLATION` (44)",
            share=f"{OF_ITS_TOPICS}; a tenant nine tenths",
            kept_in="api.partition_shares cluster.metadata.tenants.topics",
        ),
        Pool(
            "idempotent producers, counted once for each partition that a node leads",
            "api.producer_shares:ENTRIES_MAX",
            "producers idle for 15 minutes are forgotten; if there are none, `POLICY_VIOLATION` (44)",
            kept_in="api.producer_shares",
        ),
        Pool(
            "idempotent producers of a partition",
            "log.context:LogLimits.producers_per_partition",
            "the producer that wrote longest ago is forgotten",
            share=NO_PRINCIPAL_STORED,
        ),
    ),
    "Workers": (
        Pool(
            "one time slice of the event loop, for long requests, patterns and Cedar",
            "core.turns:TURN_SECONDS",
            "the request goes on in its next slice",
            "seconds",
            share=IN_TURN,
            kept_in="core.turns api.dispatch",
        ),
        Pool(
            "worker processes that validate batches and look up timestamps",
            "log.workers:CLIENT_PROCESSES_MAX",
            "the job waits",
            share="one process, round robin",
            kept_in="log.workers app.broker",
        ),
        Pool(
            "time of one batch validation or timestamp lookup in a worker",
            "log.workers:JOB_SECONDS_MAX",
            "`KAFKA_STORAGE_ERROR` (56)",
            "seconds",
            share=IN_TURN,
            kept_in="log.workers",
        ),
        Pool(
            "jobs that wait for a worker process",
            "log.workers:JOBS_WAITING_MAX",
            "`KAFKA_STORAGE_ERROR` (56)",
            kept_in="core.fair_queue log.workers",
        ),
        Pool(
            "cached plans of data rules, one for each topic and set of masks",
            "features.data_rules.enforcer:PLANS_MAX",
            "the least recently used plan is evicted, and rebuilt when needed",
            share=IN_TURN,
            kept_in="features.data_rules.enforcer",
        ),
        Pool(
            "parsed schemas cached for data rules",
            "features.data_rules.enforcer:SHAPES_BYTES_MAX",
            "the least recently used schema is evicted, and parsed again when needed",
            "bytes",
            share=IN_TURN,
            kept_in="features.data_rules.enforcer",
        ),
        Pool(
            "distinct audit events of data rules in a minute",
            "features.data_rules.reports:KINDS_MAX",
            "further events are counted together, without their topics",
            kept_in="features.data_rules.reports",
        ),
        Pool(
            "threads that decompress batches and metrics",
            "log.workers:OPENER_THREADS",
            "the job waits",
            share=ONE_MORE,
            kept_in="log.threads",
        ),
        Pool(
            "threads that read from disk",
            "log.context:LogLimits.reader_threads",
            "the job waits",
            share=ONE_MORE,
            kept_in="log.threads log.context",
        ),
        Pool(
            "threads that call a key provider",
            "keys.held_topics:CALLS_MAX",
            "the job waits",
            share=ONE_MORE,
            kept_in="log.threads keys.held_topics",
        ),
        Pool(
            "processor time of a compaction pass in the worker for quick passes",
            "log.compaction.compactor:QUICK_SECONDS_MAX",
            "the topic moves to the worker for slow passes",
            "seconds",
            share=TOPICS_IN_TURN,
            kept_in="log.compaction.compactor",
        ),
        Pool(
            "time of a job in the slow compaction worker, which also checks and re-encrypts segments",
            "log.compaction.compactor:JOB_SECONDS_MAX",
            "the job is logged and tried again later",
            "seconds",
            share=TOPICS_IN_TURN,
            kept_in="log.compaction.compactor",
        ),
        Pool(
            "password checks that wait for one of two threads",
            "identity.verification:WAITING_MAX",
            "`REQUEST_TIMED_OUT` (7); 503",
            share="nobody has logged in yet; addresses and names take turns",
            kept_in="identity.verification",
        ),
        Pool(
            "threads that hash new tokens",
            "identity.token_service:DERIVATIONS_MAX",
            "the request waits",
            share=IN_TURN,
            kept_in="identity.token_service",
        ),
    ),
    "Remote storage": (
        Pool(
            "memory for what is read from the bucket",
            "remote.cache:CACHE_BYTES_MAX",
            "the download waits, and the fetch gets no records of that partition meanwhile",
            "bytes",
            "storage.remote.cache_bytes",
            share=GIVES_WAY,
            kept_in="remote.cache",
        ),
        Pool(
            "downloads that wait or run",
            "remote.cache:LOADS_WAITING_MAX",
            "`KAFKA_STORAGE_ERROR` (56)",
            kept_in="remote.cache",
        ),
        Pool(
            "concurrent reads from the bucket",
            "remote.s3:DOWNLOADS_MAX",
            "further requests wait",
            share=ONE_MORE,
            kept_in="remote.s3",
        ),
        Pool(
            "concurrent uploads of segment data",
            "remote.s3:UPLOADS_MAX",
            "further requests wait",
            share=ADMINISTRATORS,
        ),
        Pool(
            "other concurrent requests to the bucket",
            "remote.s3:SMALL_CALLS_MAX",
            "further requests wait",
            share=ADMINISTRATORS,
        ),
    ),
    "Schema registry": (
        Pool(
            "schemas, versions and settings",
            "cluster.metadata.registry.subjects:REGISTRY_BYTES_MAX",
            "42209",
            "bytes",
            share="a tenant gets an equal share once half is used, and at most its quota `schema_bytes`",
            kept_in="cluster.metadata.tenants.realms",
        ),
        Pool(
            "processes that parse and compare schemas",
            "features.registry.backend:SCHEMA_PROCESSES_MAX",
            "the request waits",
            share=IN_TURN,
            kept_in="features.registry.backend",
        ),
    ),
    "Admin API and console": (
        Pool(
            "transforms whose logs a node keeps",
            "features.transforms.service:LOGS_MAX",
            "the logs that were written to least recently are forgotten",
            share=ADMINISTRATORS,
        ),
        Pool(
            "source connectors that report their status: for the root, and as many for all tenants",
            "telemetry.source_board:SOURCES_MAX",
            "the oldest report of the user or tenant with the most is forgotten",
            share=GIVES_WAY,
            kept_in="telemetry.source_board",
        ),
        Pool(
            "recent findings of personal data",
            "features.data_rules.findings:FINDINGS_KEPT_MAX",
            "the producer's oldest finding is forgotten",
            kept_in="features.data_rules.findings",
        ),
        Pool(
            "memory for the keys of caches; each tenant and each root cache counts as one principal",
            "config.limits:LimitsConfig.cache_memory_bytes",
            "the oldest keys are forgotten, and a get that may have missed one is refused (422)",
            "bytes",
            setting="limits.cache_memory_bytes",
            kept_in="features.caches.index",
        ),
        Pool(
            "connections of the Admin API",
            "http.admin.server:CONNECTIONS_MAX",
            "429; the connection is closed",
            kept_in="http.admin.server",
        ),
        Pool(
            "connections of the Admin API from one address",
            "http.admin.server:CONNECTIONS_PER_PEER_MAX",
            "429; the connection is closed",
            kept_in="http.admin.server",
        ),
        Pool(
            "running requests and watches",
            "http.admin.dispatch:REQUESTS_MAX",
            "429",
            kept_in="http.admin.dispatch",
        ),
        Pool(
            "sessions of the console on a node",
            "http.console.logins:LOGINS_MAX",
            "503",
            share=FIXED,
            kept_in="http.console.logins",
        ),
        Pool(
            "processes that search messages and the audit trail",
            "http.relay.nodes:PROCESSES_MAX",
            "the job waits",
            share="two processes, round robin",
            kept_in="http.relay.nodes",
        ),
        Pool(
            "connections of the metrics listener",
            "http.metrics_server:CONNECTIONS_MAX",
            "the oldest idle connection is closed",
            share=NO_LOGIN,
        ),
    ),
    "Metadata": (
        Pool(
            "changes that wait at a node for the controller",
            "cluster.membership.metadata_log:WAITING_MAX",
            "`NOT_CONTROLLER` (41); 503",
            kept_in="cluster.membership.metadata_log",
        ),
        Pool(
            "tokens",
            "cluster.metadata.tokens:TOKENS_MAX",
            POLICY,
            share=FIXED,
            kept_in="cluster.metadata.tokens",
        ),
        Pool(
            "metadata changes kept for Admin API watches",
            "cluster.change_feed:KEPT_ITEMS_MAX",
            "410",
            share="every watch reads the same items",
            kept_in="cluster.change_feed",
        ),
        Pool(
            "nodes of a cluster",
            "cluster.metadata.nodes:NODES_MAX",
            "a further node does not start",
            share=ADMINISTRATORS,
        ),
        Pool(
            "concurrent JWKS fetches for all tenants",
            "features.tenants.issuer_guard:TENANT_FETCHES_MAX",
            "the JWKS fetch waits",
            share=FIXED,
            kept_in="features.tenants.issuer_guard",
        ),
        Pool("tenants", "cluster.metadata.tenants.realms:TENANTS_MAX", POLICY, share=ADMINISTRATORS),
        Pool(
            "namespaces of all tenants",
            "cluster.metadata.tenants.realms:NAMESPACES_MAX",
            POLICY,
            share=NINE_TENTHS,
            kept_in="cluster.metadata.tenants.realms",
        ),
        Pool(
            "users with a credential, in the root or in one tenant",
            "cluster.metadata.users:USERS_MAX",
            POLICY,
            share=ADMINISTRATORS,
        ),
        Pool(
            "ACLs, in the root or in one tenant",
            "cluster.metadata.acls:ACLS_MAX",
            "`POLICY_VIOLATION` (44)",
            share=ADMINISTRATORS,
        ),
        Pool(
            "ownership labels of `rivven apply`, in the root or in one tenant",
            "cluster.metadata.ownership.labels:MARKS_MAX",
            "422",
            share=ADMINISTRATORS,
        ),
        Pool(
            "code of all Wasm modules",
            "cluster.metadata.wasm:CODE_BYTES_MAX",
            "422",
            "bytes",
            share="the root gets nine tenths, and a tenant an equal share once half is used",
            kept_in="cluster.metadata.tenants.realms",
        ),
        Pool(
            "Wasm vendors, modules and their revocations, in the root or in one tenant",
            "cluster.metadata.wasm:WASM_ENTRIES_MAX",
            "422",
            share=ADMINISTRATORS,
        ),
        Pool(
            "concurrent imports of Wasm modules at a node",
            "features.transforms.modules:IMPORTS_MAX",
            "the request waits",
            share="one for the root, and one for each tenant",
            kept_in="features.transforms.modules",
        ),
        Pool(
            "data rules, in the root or in one tenant",
            "cluster.metadata.data_rules:DATA_RULES_MAX",
            "422",
            share=ADMINISTRATORS,
        ),
        Pool(
            "transforms, in the root or in one tenant",
            "cluster.metadata.transforms:TRANSFORMS_MAX",
            "422",
            share=ADMINISTRATORS,
        ),
        Pool("bridges", "cluster.metadata.mirrors.bridges:BRIDGES_MAX", "422", share=ADMINISTRATORS),
        Pool(
            "data rules that mirrors inherit, in the root or in one tenant",
            "cluster.metadata.mirrors.inherited:INHERITED_BYTES_MAX",
            "copying of the topic pauses; the status says why",
            "bytes",
            share=ADMINISTRATORS,
        ),
        Pool("roles created at run time", "cluster.metadata.roles:ROLES_MAX", "422", share=ADMINISTRATORS),
        Pool(
            "members of all roles together, in the root or in one tenant",
            "cluster.metadata.roles:BINDINGS_MAX",
            "422",
            share=ADMINISTRATORS,
        ),
        Pool(
            "entities with quotas, in the root or in one tenant",
            "cluster.metadata.quotas:ENTITIES_MAX",
            INVALID,
            share=ADMINISTRATORS,
        ),
        Pool(
            "revocations of certificates and JWTs",
            "cluster.metadata.revocations:REVOCATIONS_MAX",
            "422",
            share=ADMINISTRATORS,
        ),
        Pool(
            "subscriptions to metrics of clients",
            "cluster.metadata.client_metrics:SUBSCRIPTIONS_MAX",
            "`POLICY_VIOLATION` (44)",
            share=ADMINISTRATORS,
        ),
        Pool(
            "groups with settings",
            "cluster.metadata.group_configs:GROUPS_MAX",
            "`POLICY_VIOLATION` (44)",
            share="nine tenths, over the groups that it may alter; all with AlterConfigs on the root cluster",
            kept_in="api.configs cluster.metadata.tenants.topics",
        ),
        Pool(
            "unfinished operations on the keys of a cluster",
            "cluster.metadata.key_orders:OPEN_ORDERS_MAX",
            "422",
            share=ADMINISTRATORS,
        ),
    ),
    "Peers": (
        Pool(
            "peer connections of nodes that are not cluster members",
            "peers.listening:STRANGERS_MAX",
            CLOSED,
            share="nobody has logged in yet; each address has a fixed limit",
            kept_in="peers.listening",
        ),
    ),
    "Metrics of clients": (
        Pool(
            "metrics pushes that wait for the collector",
            "api.client_metrics.sink:QUEUE_BYTES_MAX",
            DROPPED,
            "bytes",
            share=FIXED,
            kept_in="api.client_metrics.sink",
        ),
    ),
}
"""A bound is either here or in `LIMITS`."""


def value_of(limit: Limit | Pool) -> Any:
    """The limit as the code has it, which is a number."""
    module, colon, path = limit.source.partition(":")
    if not colon:
        return {**BROKER_SETTINGS, **TOPIC_SETTINGS}[limit.source].default
    name, _, field = path.partition(".")
    found = getattr(import_module(module if module.startswith("rivven_") else f"rivven.{module}"), name)
    return attrgetter(field)(found()) if field else found


def limits_page() -> str:
    """docs/reference/limits.md."""
    rows = [
        f"| {area} | {_cells(limit)} | {limit.refusal} |"
        for area, limits in LIMITS.items()
        for limit in limits
    ]
    pools = [
        f"| {area} | {_cells(pool)} | {pool.share} | {pool.refusal} |"
        for area, pools in POOLS.items()
        for pool in pools
    ]
    return "\n".join(
        [
            "# Limits",
            "",
            "This page is made from the code by `python tools/write_docs.py`; a test checks that it is up "
            "to date.",
            "",
            "Everything that a user can make grow has a limit, and the column *refusal* says what happens "
            "beyond it. Where a broker setting",
            "is named, the number is its default. A refusal is Kafka's error code on the Kafka protocol, "
            "or an HTTP status on the",
            "Admin API (with the reason in `detail`). The schema registry answers with a five-digit code, "
            "and a broker that cannot start with an exit code.",
            "",
            "## Pools that users share",
            "",
            "A pool is a resource that all users share. A principal may hold at most nine times the amount "
            "that stays free. So one principal gets nine tenths of a pool,",
            "the next one nine tenths of the rest, and small users still find room. All clients "
            "that do not log in are one principal.",
            "",
            "| area | pool | bound | setting | share of a principal | refusal |",
            "|---|---|---|---|---|---|",
            *pools,
            "",
            "## Other limits",
            "",
            "| area | what | at most | setting | refusal |",
            "|---|---|---|---|---|",
            *rows,
            "",
            "Overlong texts in audit events and logs are truncated or split instead of refused:",
            "",
            f"- A text in an audit event has at most {TEXT_CHARS_MAX:,} characters, a text in the log "
            f"{TEXT_CHARACTERS_MAX:,}.",
            f"- Syslog servers need not take messages of more than {MESSAGE_BYTES_MAX:,} bytes (RFC 5425). "
            "A longer audit line is split into JSON objects",
            "  with the line's short fields, `part` (its number), `parts` (their count) and `text`. "
            "Concatenate the `text` values to get the line.",
            "",
        ]
    )


def _cells(limit: Limit | Pool) -> str:
    setting = "" if ":" in limit.source else f"`{limit.source}`"
    key = f"`{limit.setting}`" if limit.setting else ""
    keys = ", ".join(name for name in (setting, key) if name)
    return f"{limit.what} | {_shown(value_of(limit), limit.unit)} | {keys}"


def _shown(number: int, unit: str) -> str:
    if unit == "seconds":
        return f"{number:,g} seconds"
    if unit == "ms":
        return f"{number // 60_000:,} minutes" if number % 86_400_000 else f"{number // 86_400_000:,} days"
    if unit == "bytes" and number % 1024 == 0:
        size, name = next(
            ((1 << shift), name) for shift, name in ((20, "MiB"), (10, "KiB")) if number % (1 << shift) == 0
        )
        return f"{number // size:,} {name}"
    return f"{number:,} {unit}".rstrip()
