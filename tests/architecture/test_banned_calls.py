"""Calls that belong to one place: each rule names the place, and every exception has its reason."""

from __future__ import annotations

import ast
import re
from dataclasses import dataclass, field
from fnmatch import fnmatch

import pytest

from tests.architecture.source import Module, modules, select


@dataclass(frozen=True, slots=True)
class Rule:
    """`pattern` (a whole dotted name) may only be used in `allowed`: module patterns with their reasons."""

    name: str
    pattern: str
    why: str
    allowed: dict[str, str] = field(default_factory=dict)
    within: tuple[str, ...] = ("*",)

    def broken_by(self, module: Module) -> list[str]:
        if not any(fnmatch(module.name, pattern) for pattern in self.within) or self.allows(module.name):
            return []
        expression = re.compile(self.pattern)
        return [f"{module.path}:{line} {name}" for line, name in module.uses() if expression.fullmatch(name)]

    def allows(self, name: str) -> bool:
        return any(fnmatch(name, pattern) for pattern in self.allowed)


SIMULATED = (
    "rivven.cluster*",
    "rivven.core*",
    "rivven.groups*",
    "rivven.keys.cluster*",
    "rivven.log*",
    "rivven.machine*",
    "rivven.rights*",
    "rivven.shards*",
    "rivven.transactions*",
)
"""The packages that simulations run from a seed. test_pure.py keeps entropy out of pure modules."""

RULES = (
    Rule(
        "tasks",
        r".*\.(create_task|ensure_future)",
        "a task nobody holds is collected by the garbage collector and loses its error: Tasks.spawn",
        {
            "rivven.core.tasks": "is the place",
            "rivven.features.tiered_storage.backup.survey": "a TaskGroup holds them",
            "rivven_client.job_worker": "holds each job's task, which reports its own error",
            "rivven_client.taskiq": "holds its worker, and reads its error",
            "rivven_client.taskiq.worker": "holds each task's run, and reads its error",
        },
        within=("rivven*",),
    ),
    Rule(
        "wait_for",
        r"asyncio\.wait_for",
        "in Python 3.11 it loses a cancellation that comes with what it waited for: asyncio.timeout",
        {},
        within=("rivven*",),
    ),
    Rule(
        "clock",
        r"time\.(time|time_ns|monotonic|monotonic_ns|sleep)|datetime\.datetime\.(now|utcnow|today)|datetime\.date\.today",
        "time comes from a Clock, so that tests own it",
        {
            "rivven_shared.clock": "is the place",
            "rivven.telemetry.stalls": "its thread measures the loop itself",
            "rivven.testing.broker": "waits for another process, in tests",
            "rivven_cli.*": "a process of seconds, driven by its user",
            "rivven_client.*": "deadlines of librdkafka calls",
            "rivven_connect.*": "deadlines of child processes, guests and databases",
        },
    ),
    Rule(
        "entropy",
        r"random(\..*)?|secrets(\..*)?|os\.urandom|uuid\.uuid[14]",
        "simulated code is handed its entropy, so that a seed repeats its run",
        {
            "rivven.log.directory": "the default of what it is handed",
            "rivven.log.compaction.compactor": "temporary file names and the key map's key, no decision",
            "rivven.machine.member": "election timeouts, which the simulations replace",
            "rivven.*sealing": "keys and nonces: one that repeats would open what is sealed",
        },
        within=SIMULATED,
    ),
    Rule(
        "files of the log",
        r"open|os\.(open|pread|preadv|pwrite|pwritev|read|write|fsync|fdatasync|sync|rename|replace|unlink|remove|rmdir|"
        r"mkdir|makedirs|listdir|scandir|stat|fstat|truncate|ftruncate|statvfs|link|path\..*)|pathlib\.Path|shutil\..*",
        "everything the log does to a disk goes through Files, so that tests can lose power",
        {"rivven.log.files": "is the place"},
        within=("rivven.log*",),
    ),
    Rule(
        "syncs",
        r"os\.(fsync|fdatasync|sync)|rivven\..*\.(Private)?OsFiles",
        "a failed sync must take the data directory offline: use the files of Storage or of LogDirectory",
        {
            "rivven.log.files": "is the place",
            "rivven.keys.key_file": "the same for key files",
            "rivven.app.storage": "wraps them in SyncGuardedFiles",
            "rivven.log.compaction.jobs": "wraps them with `watched`",
            "rivven.log.encryption.reencryption_jobs": "the same",
            "rivven.log.erasure.jobs": "the same",
            "rivven.log.*_check_jobs": "only reads",
            "rivven.audit.*": "the same",
            "rivven.app.encryption": "the same",
            "rivven.app.start_check": "the same",
            "rivven.app.key_check": "the same",
            "rivven.features.tiered_storage.backup.*": "the same, or runs while no broker does",
            "rivven.app.password_reset": "runs while no broker does",
            "rivven.app.stopped_passphrase": "the same",
            "rivven.app.processes.*": "a failure refuses the start",
            "rivven.app.container": "only tries the lock before a start, and syncs nothing",
            "rivven.core.private_files": "the same",
            "rivven.keys.keyring_file": "the provider's file, outside the data directory",
            "rivven.testing.interference": "makes a disk look full",
        },
        within=("rivven.*",),
    ),
    Rule(
        "files of machines",
        r"open|os\.(open|fsync|fdatasync|rename|replace|unlink|write|read)|pathlib\.Path",
        "journals write through Files as the log does",
        within=("rivven.ma*",),
    ),
    Rule(
        "standard output",
        r"print|sys\.(stdout|stderr|stdin)(\..*)?|input",
        "a server speaks through logging; the command line through click",
        {
            "rivven.app.fresh_process": "its process reads the configuration from a pipe",
            "rivven.app.serve": "the ready line, the first start and the reason of a refused start",
            "rivven.telemetry.logs": "where logs go",
            "rivven.workers.process": "the pipe to its parent",
            "rivven_cli.*": "speaking is its task",
            "rivven_client.admin.transforms": "a parameter is called input, as the option of the command is",
        },
    ),
    Rule(
        "threads",
        r"threading\.(Thread|Timer)|concurrent\.futures\.\w*Executor|.*\.run_in_executor|asyncio\.to_thread",
        "the broker is one thread and few I/O threads, each with a bounded queue",
        {
            "rivven.app.config_changes": "reads the configuration file, one reload at a time",
            "rivven.app.services": "the same, for one check or operation at a time",
            "rivven.app.restarts": "looks at the files that a start reads, for one check at a time",
            "rivven.app.next_start": "the same",
            "rivven.app.rejoin_check": "the same",
            "rivven.app.config_report": "reads the files that nodes share, for one report at a time",
            "rivven.workers.threads": "the I/O threads",
            "rivven_client.django.result_writer": "a few for each worker, with a bound on what waits",
            "rivven_client.jobs.slots": "one for each share consumer of a worker, 64 at most",
            "rivven_client.jobs.notes": "one for each worker, so that no job can delay a renewal",
            "rivven_client.jobs.masks": "one for each worker, so that a question about masks delays no job",
            "rivven_client.sync": "one for each slot of a worker",
            "rivven_client.admin.nodes": "asks all nodes at once, so that the dead ones do not add up",
            "rivven.remote.s3_worker": "one for each call, of which the broker makes few at once",
            "rivven.workers.process": "watches for the end of its parent",
            "rivven.log.compaction.compactor": "waits for the files of a swap",
            "rivven.identity.token_service": "the hashes of a new token's secret, one token at a time",
            "rivven.telemetry.*": "writes logs and watches the loop, which must not do it itself",
            "rivven.app.encryption": "key stores and providers at start",
            "rivven.app.clock_watch": "saves a hold, once a minute while there is one",
            "rivven.app.serve": "ends a stop that takes too long, when it may be the loop that hangs",
            "rivven.features.data_rules.enforcer": "imports the engine and prepares one small plan at a time",
            "rivven.app.storage": "statvfs may hang with the disk",
            "rivven.rights.candidate": "parses a candidate's rules, which must not delay an answer",
            "rivven.app.audit_signing": "a key file and public keys, one call of an operator at a time",
            "rivven.features.tenants.encryption_keys": "the provider and key store, for a tenant's new key",
            "rivven.keys.key_operations": "the key store's files, for one operation of an operator at a time",
            "rivven.keys.shredding.service": "the key store's files, for one erasure at a time",
            "rivven.app.secret_report": "the files of the cluster's secrets, one reader at a time",
            "rivven.keys.secret_rotation": "the file of a secret, one at a time",
            "rivven.keys.secret_sharing": "the same",
            "rivven.features.tiered_storage.backup.writer": "the provider, and one snapshot or key store",
            "rivven.features.tiered_storage.backup.reader": "the same",
            "rivven.features.tiered_storage.backup.restoration": "the same",
            "rivven.features.tiered_storage.backup.survey": "the same",
            "rivven.features.tiered_storage.backup.restored_directory": "the provider and key store, offline",
            "rivven.keys.agreed_secret": "the same",
            "rivven.features.transforms.modules": "hashes a module, IMPORTS_MAX at a time",
            "rivven.keys.shredding.completion": "the same, and the provider, for one look at a time",
            "rivven.keys.shredding.topic_files": "lists a directory, as above",
            "rivven.keys.keks": "the provider and the key store's files, as above",
            "rivven.keys.kek_states": "as above",
            "rivven.keys.provider_move": "as above",
            "rivven.app.key_check": "a fresh process, which calls the provider as a start does",
            "rivven.keys.shredding.steps": "as above",
            "rivven.keys.key_expiry": "the provider, for one reading at a time",
            "rivven.keys.passphrase": "the keyring, for one call of an operator at a time",
            "rivven.keys.cluster.claims": "as above",
            "rivven.keys.cluster.plans": "as above",
            "rivven.keys.cluster.service": "as above",
            "rivven.keys.cluster.worker": "as above",
            "rivven_connect.*": "a client without an event loop: one for each child process, and its pipe",
            "rivven_client.admin.calls": "calls of librdkafka that wait, for programs with an event loop",
            "rivven_client.cache_client": "the same for the calls of a cache",
            "rivven_client.taskiq.pool": "starts none: it passes calls on to Taskiq's pool",
            "rivven_client.taskiq.worker": "one process for each task of a broken pool, within its size",
            "rivven_client.producer": "the same: a transaction's steps, and the end of librdkafka's threads",
            "rivven_client.tables.engine": "calls DuckDB, so that the program's thread sees signals",
            "rivven_client.client_thread": "is the place where a client has its thread",
            "rivven_client.payloads.keys": "replaces a data key while work goes on with the old one",
            "rivven_keys.pkcs11_session": "one call at a time into a module, which cannot be interrupted",
            "rivven_keys.vault_session": "a thread that keeps a token alive, mostly asleep",
            "rivven.tls.material": "reads files that may be on a slow file system, and checks signatures",
            "rivven.peers.credentials": "the same",
            "rivven.tls.expiry": "the same",
            "rivven.identity.watched_users": "parses a file that may hold thousands of users",
            "rivven.identity.departure_service": "stores the names of the users and roles files",
            "rivven.identity.verification": "key derivations, on two threads with a bounded line",
            "rivven.http.listening": "imports h11 and the routes without holding the loop",
            "rivven.http.admin.document": "the same for FastAPI, which makes the document once",
            "rivven.http.admin.mounts": "the same for the console and the registry, once",
            "rivven.features.bridges.login": "derives the keys of SCRAM, once for each connection",
            "rivven.features.bridges.source": "reads the system's authorities, once for each source",
            "rivven.identity.oidc_fetch": "imports httpx and reads authorities beside the loop",
            "rivven.features.tenants.issuer_guard": "resolves names that tenants choose, a few for each",
            "rivven.core.file_events": "waits for the system, one for all watched files",
            "rivven.core.watched_files": "reads files, which may be on a slow file system",
            "rivven.rights.cedar.store": "parsing a thousand policies takes a tenth of a second",
        },
    ),
    Rule(
        "processes",
        r"subprocess\..*|multiprocessing\..*|os\.(fork|system|popen|exec\w*|spawn\w*|posix_spawn\w*)|"
        r"asyncio\.create_subprocess_\w+",
        "work on records runs in worker processes; nothing else starts programs",
        {
            "rivven.app.fresh_process": "runs the checks of a start, one at a time",
            "rivven.workers.pool": "is the place",
            "rivven.remote.s3": "starts the workers that run boto3",
            "rivven.app.processes.running": "starts the brokers of a machine",
            "rivven.schemas.protobuf.compiler": "a compiler in C++, which may abort or take all memory",
            "rivven.testing.processes": "starts the brokers of tests",
            "rivven_connect.children": "starts each transform and source",
            "rivven_client.process": "starts none: it sends queued records when a worker of the program ends",
            "rivven_client.taskiq.pool": "starts none: it watches the processes of Taskiq's pool",
            "rivven_client.taskiq.worker": "runs the tasks of Taskiq's broken pool, each in its own process",
            "rivven_cli.cluster.processes": "starts the nodes of a development cluster",
        },
    ),
    Rule(
        "code from text",
        r"eval|exec|compile|__import__|pickle\..*|marshal\..*|yaml\.(load|unsafe_load|full_load)|.*\.loads_unsafe",
        "nothing that came over a socket or from a file becomes code",
        {
            "rivven.config.strict_yaml": "its loader is PyYAML's safe one, made stricter",
            "rivven_client.profile": "PyYAML's loader that makes texts only",
            "rivven.workers.jobs": "marshal carries plain values between the broker and its own worker",
            "rivven.protocol.schema": "builds structs from our own declarations",
            "rivven.protocol.source": "compiles parse and write functions from our own declarations",
        },
    ),
    Rule(
        "trust",
        r"ssl\.(CERT_NONE|_create_unverified_context|_create_default_https_context)|hashlib\.(md5|sha1)",
        "peers are verified and digests are strong",
        {
            "rivven.tls.contexts": "client_auth: none is a server that does not ask for certificates",
            "rivven.remote.s3_worker": "S3 defines Content-MD5, which guards against accidents only",
            "rivven.testing.bucket": "ETags as S3 makes them",
            "rivven_client.key_stores": "reads JKS, which is defined with SHA-1",
        },
    ),
    Rule(
        "TLS contexts",
        r"ssl\.(PROTOCOL_TLS\w*|create_default_context|_create_stdlib_context)",
        "one place decides about versions, suites and verification",
        {
            "rivven.tls.contexts": "is the place for listeners",
            "rivven_shared.tls": "is the place for clients of other servers",
            "rivven.server.transport": "makes none, and only asks a given one whether it is a client's",
            "rivven.server.rustls": "the same",
            "rivven.tls.files": "a parser of certificates, for no connection",
            "rivven.tls.verification": "asks OpenSSL what a client would say, for no connection",
            "rivven_client.*": "a client is not the broker",
        },
    ),
    Rule(
        "configuration",
        r"os\.(environ|getenv)(\..*)?",
        "the environment is read once, by the configuration",
        {
            "rivven_keys.secret_reference": "is the place",
            "rivven_shared.journal_priorities": "JOURNAL_STREAM names the stream that systemd reads",
            "rivven_shared.modes": "KUBERNETES_SERVICE_HOST says that this is a pod",
            "rivven.app.serve": "RIVVEN_EVENT_LOOP and NOTIFY_SOCKET, which are no keys of the configuration",
            "rivven.peers.credentials": "it still overrides the file when that is read again",
            "rivven.app.processes.*": "the environment of the children with their secret, and NOTIFY_SOCKET",
            "rivven.tls.named_files": "the files that OpenTelemetry's exporter takes from it",
            "rivven.workers.pool": "the environment of its child",
            "rivven.remote.s3": "the same",
            "rivven_connect.children": "the same",
            "rivven_connect.postgres.database": "hides the PG variables from libpq",
            "rivven.rules.compiled": "RIVVEN_PURE_PYTHON, which counts before any configuration is read",
            "rivven_cli.*": "profiles and overrides",
            "rivven_client.profile": "secrets as env:NAME",
            "rivven.testing.processes": "hands it to a forked broker",
            "rivven_client.credentials": "how to connect, where a program does not say it",
        },
    ),
    Rule(
        "logging set-up",
        r"logging\.(basicConfig|disable|captureWarnings|root|info|warning|error|debug|exception)",
        "loggers are configured once, by telemetry; nobody logs to the root",
    ),
)


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.name)
def test_restricted_calls_appear_only_in_their_permitted_modules(rule: Rule) -> None:
    broken = [found for module in select(*rule.within).values() for found in rule.broken_by(module)]
    assert not broken, f"{rule.why}\n" + "\n".join(broken)


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.name)
def test_every_exemption_from_the_banned_calls_is_still_needed(rule: Rule) -> None:
    strict = Rule(rule.name, rule.pattern, rule.why, {}, rule.within)
    for pattern, reason in rule.allowed.items():
        users = [m for m in modules() if fnmatch(m.name, pattern) and strict.broken_by(m)]
        assert users, f"nothing in {pattern} needs the exception any more: {reason}"


# Only the gate turns the unexpected into an answer. Elsewhere a broad clause cleans up and raises again, or
# is the outermost frame of a thread, task or process, where an error would otherwise vanish.
BROAD_CLAUSES = {
    "rivven.core.expiries": "a reading that fails is logged, and must not end the later ones",
    "rivven.app.restart_check": "a part that fails makes the verdict unknown, and the checks go on",
    "rivven.app.fresh_process": "reports it to the broker that has asked",
    "rivven_keys.pkcs11_session": "the outermost frame of a thread, whose caller raises the error",
    "rivven_client.avro_format": "fastavro has no common class for its refusals of a schema",
    "rivven_client.formats.schemas": "whatever a library raises for a record makes it a BadValue",
    "rivven_client.tables.schemas": "whatever a library raises for a record makes it undecodable",
    "rivven_client.erasure.decoding": "the same",
    "rivven_client.producer.core": "what the hook of a program raises is raised by its next call",
    "rivven.api.dispatch": "an error in a Produce closes its connection and must not reach the log",
    "rivven.api.tail_fetch": "the outermost frame of a fetch without a task, whose client must get an answer",
    "rivven.features.data_rules.jobs": "the text of an unexpected error may quote a record",
    "rivven.api.gate": "turns the unexpected into the API's own error",
    "rivven.audit.sinks": "whatever a sink raises is that sink's failure, not its thread's",
    "rivven.api.throttling": "hands every error on to the coroutine it measures",
    "rivven.cluster.replication.backlog": "the outermost frame of a task that a node cannot do without",
    "rivven.cluster.replication.fetcher": "the same",
    "rivven.features.tiered_storage.service": "the outermost frame of uploads, which are tried again",
    "rivven.core.file_events": "whatever ends the events, files are polled instead",
    "rivven.log.append_pass": "one listener's failure must not keep the other logs of a round waiting",
    "rivven.log.committer": "a job's failure is the job's, not the thread's",
    "rivven.workers.threads": "the outermost frame of an I/O thread",
    "rivven.workers.process": "the outermost frame of a worker process",
    "rivven.machine.member": "an error leaves the engine in an unknown state, so the member stops",
    "rivven.machine.replicated": "a listener that fails must not keep an entry from the others",
    "rivven.identity.jwks": "a fetch that failed in whatever way must not end the refreshing of keys",
    "rivven.keys.loader": "what an installed provider raises may hold secrets in its text",
    "rivven.keys.observed_provider": "whatever a provider raises is that provider's failure",
    "rivven.peers.calls": "a handler's failure goes to its caller, and the other calls go on",
    "rivven.rights.chain": "an engine, ours or theirs, that fails has denied",
    "rivven.server.connection": "the outermost frame of a connection: it closes, the others live",
    "rivven_client.consumer.core": "what a rebalance callback raises is raised again after the poll",
    "rivven_client.django.backend": "a send that fails after a commit must not drop the later callbacks",
    "rivven_client.django.running": "whatever a task raises or returns goes into its result",
    "rivven_client.jobs.member": "a program's format that fails on one job must not end the worker",
    "rivven_client.jobs.notes": "the outermost frame of its thread: the worker raises the error",
    "rivven_client.jobs.slots": "the outermost frame of a member's thread: the worker raises the error",
    "rivven_client.job_worker": "whatever a handler raises is its job's outcome",
    "rivven_client.sync": "whatever a handler raises is its job's outcome",
    "rivven_client.taskiq.sending": "whatever fails on its thread is raised where the task was queued",
    "rivven_client.taskiq.worker": "Taskiq's formats and stores of results are plug-ins, and raise anything",
    "rivven_client.client_thread": "hands the error to who waits for the result",
    "rivven.core.watched_files": "a change that cannot be taken over must not end the watch",
    "rivven.telemetry.logs": "a log line that cannot be formatted must not take the writer down",
}


def broad_clauses(module: Module) -> list[ast.ExceptHandler]:
    """Clauses that catch everything and do not end in a bare `raise`."""
    return [
        node
        for node in module.of(ast.ExceptHandler)
        if (node.type is None or ast.unparse(node.type) in ("Exception", "BaseException"))
        and not (isinstance(node.body[-1], ast.Raise) and node.body[-1].exc is None)
    ]


def test_only_outermost_frames_catch_all_exceptions() -> None:
    found = {module.name for module in modules() if broad_clauses(module)}
    assert found == set(BROAD_CLAUSES)


def test_source_code_rebinds_no_global_variable() -> None:
    """State lives in objects that the composition root builds."""
    for module in modules():
        assert not [f"{module.path}:{node.lineno}" for node in module.of(ast.Global)]


def test_ban_on_the_random_module_applies_only_to_modules_that_run_in_simulations() -> None:
    [rule] = [rule for rule in RULES if rule.name == "entropy"]
    text = "import random\nrandom.random()\n"
    assert rule.broken_by(Module("rivven.cluster.x", "x.py", text))
    assert not rule.broken_by(Module("rivven.app.x", "x.py", text))


def test_banned_call_check_sees_through_an_import_alias() -> None:
    text = "from os import urandom as r\nimport time as t\nr(3); t.time()\n"
    names = {name for _, name in Module("x", "x.py", text).uses()}
    assert {"os.urandom", "time.time"} <= names
