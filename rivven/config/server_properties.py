"""Advice on what to use instead of settings of Kafka's `server.properties` that Rivven lacks. Pure."""

from __future__ import annotations

import difflib
import re

from rivven.config.broker_settings import BROKER_SETTINGS, synonyms_of
from rivven.config.topic_settings import TOPIC_SETTINGS

_INSTEAD = {
    # Files and addresses
    "use data_dir at the top of the file": r"log\.dirs?|metadata\.log\.dir",
    "use node: {id: N}": r"(broker|node)\.id|broker\.id\.generation\.enable|reserved\.broker\.max\.id",
    "use node: {rack: NAME}": r"broker\.rack",
    "use listeners: with name, bind, advertised and protocol": (
        r"(advertised\.)?(listeners|port|host\.name)"
    ),
    "use listeners:, each with its own protocol": r"listener\.security\.protocol\.map|security\.protocol",
    # Several nodes
    "nodes agree on their version; leave it out, and run `rivven cluster upgrade` after an update": (
        r"inter\.broker\.protocol\.version|metadata\.version|unstable\..*"
    ),
    "nodes talk over a listener and a login of their own; leave it out, or use cluster: {listener: ...}": (
        r"(inter\.broker|control\.plane)\.listener\.name|security\.inter\.broker\.protocol"
        r"|sasl\.mechanism\.(inter\.broker|controller)\.protocol|early\.start\.listeners"
    ),
    "use cluster: {session_timeout_secs: N} for several nodes": (
        r"broker\.(session\.timeout|heartbeat\.interval)\.ms"
    ),
    "Rivven needs no ZooKeeper or separate controller; leave it out, and use cluster: for several nodes": (
        r"process\.roles|(controller|zookeeper|quorum|metadata\.(log|max))\..*"
        r"|initial\.broker\.registration\.timeout\.ms"
    ),
    "a node always hands its partitions over when it stops; shutdown_timeout_secs bounds the wait": (
        r"controlled\.shutdown\..*"
    ),
    "share groups are kept with the other groups, in __consumer_offsets; leave it out": (
        r"share\.coordinator\..*"
    ),
    "is not set in the file: use --throttle when you move partitions": r".*\.throttled\..*",
    "the broker looks after replicas and leaders by itself; leave it out": (
        r"(offsets\.topic|transaction\.state\.log)\.(replication\.factor|min\.isr)|(num\.)?replica\..*"
        r"|auto\.leader\..*|leader\..*|unclean\.leader\.election\.interval\.ms"
    ),
    # Security
    "use auth: {mtls_mapping: {type: rules, rules: [...]}}": (
        r"ssl\.principal\.mapping\.rules|principal\.builder\.class"
    ),
    "use server: {tls: {client_auth: required, ca_path: FILE}}": r"ssl\.client\.auth",
    "use server: {tls: {ca_path: FILE}}, a PEM file": r"ssl\.truststore\..*",
    "use server: {tls: {cert_path: FILE, key_path: FILE}}, PEM files": r"ssl\.(keystore\..*|key\.password)",
    "use server: {tls: {min_version: ...}}": r"ssl\.(protocol|enabled\.protocols)",
    "use server: {tls: {ciphers: [...]}}": r"ssl\.cipher\.suites",
    "clients check the broker's name, and nodes know each other by the cluster's secret; leave it out": (
        r"ssl\.endpoint\.identification\.algorithm"
    ),
    "use server: {tls: ...}": r"ssl\..*",
    "use auth: {mechanism: [...]}": r"sasl\.enabled\.mechanisms",
    "there is no Kerberos; use SCRAM, client certificates or auth: {oidc: ...}": (
        r"sasl\.kerberos\..*|gssapi\..*"
    ),
    "use auth: {oidc: {issuers: [...]}}": r"(sasl\.)?oauthbearer\..*",
    "use auth: and `rivven user create`": r"(.*\.)?sasl\..*",
    "use authorization: {super_users: [User:name]}": r"super\.users",
    "use authorization: {authorizers: [...]}": r"authorizer\.class\.name",
    "use authorization: {allow_everyone_if_no_acl_found: true}": r"allow\.everyone\.if\.no\.acl\.found",
    "tokens are always on, and the broker makes their secret itself; leave it out": (
        r"delegation\.token\.((secret|master)\.key|expiry\.check\.interval\.ms)"
    ),
    "no password is a setting of the broker; leave it out": r"password\.encoder\..*",
    "use `rivven quota alter`": r"quota\.(producer|consumer)\.default|client\.quota\.callback\.class",
    "the windows of quotas are fixed; leave it out": r"(.*\.)?quota\.window\..*",
    "use limits: {max_connections_per_ip: N}, which holds for every address": (
        r"max\.connections\.per\.ip\.overrides"
    ),
    "Java classes cannot run here; leave it out, and see authorization: and validation:": (
        r"(create\.topic|alter\.config)\.policy\.class\.name|security\.providers"
    ),
    "write a value from elsewhere as a RIVVEN_* variable, and a secret as file:PATH or env:NAME": (
        r"config\.providers.*"
    ),
    # Groups and transactions
    "classic, consumer, share and streams groups are always on; leave it out": (
        r"group\.coordinator\.(rebalance\.protocols|new\.enable)|group\.(share|streams)\.enable"
    ),
    "transactions are always verified, and end when they are due; leave it out": (
        r"transaction\.(abort|remove|partition)\..*|add\.partitions\.to\.txn\..*"
    ),
    "there are no two-phase commits; leave it out": r"transaction\.two\.phase\.commit\.enable",
    "the coordinators look after their own topics; leave it out": (
        r"group\.coordinator\..*|offsets\.(commit|load)\..*"
        r"|(offsets\.topic|transaction\.state\.log)\.(segment\.bytes|compression\.codec|load\.buffer\.size)"
    ),
    "this cannot be changed here; leave it out": (
        r"group\.(consumer|share|streams)\.(.*\.)?"
        r"(regex|assignment|assignor|persister|warmup|task|acceptable)\..*"
        r"|group\.share\.(assignors|max\.groups|(min|max)\.(delivery|partition)\..*)"
    ),
    # Logs
    "compaction is always on, for topics with cleanup.policy=compact; leave it out": r"log\.cleaner\.enable",
    "records are always in format 2; leave it out": r"log\.message\.(format\.version|downconversion\.enable)",
    "use log.message.timestamp.before.max.ms and log.message.timestamp.after.max.ms": (
        r"log\.message\.timestamp\.difference\.max\.ms"
    ),
    "a write is on the disk before it is acknowledged; leave it out, or see log.flush.interval.messages": (
        r"log\.flush\.(scheduler|offset\.checkpoint|start\.offset\.checkpoint)\.interval\.ms"
    ),
    "the producer chooses the level of compression; leave it out": r"compression\.\w+\.level",
    "tiered storage is set by the section storage.remote, and by the settings of each topic": (
        r"remote\..*|log\.local\.retention\..*|rsm\..*|rlmm\..*"
    ),
    "the broker sizes and rolls its files by itself; leave it out": (
        r"log\.(index\.size\.max\.bytes|roll\.jitter\..*|initial\.task\.delay\.ms|dir\.failure\.timeout\.ms)"
    ),
    # Tuning
    "the operating system sizes the buffers and queues of sockets; leave it out": (
        r"socket\.((send|receive)\.buffer\.bytes|listen\.backlog\.size)"
    ),
    "use limits: {request_memory_bytes: N, requests_in_flight_per_connection: N}": r"queued\.max\.requests",
    "clients say how long their requests may take; leave it out": (
        r"request\.timeout\.ms|socket\.connection\.setup\..*"
    ),
    "Rivven sizes this automatically; leave it out": (
        r"num\.(network|io|recovery).*threads.*|background\.threads|log\.cleaner\.(threads|io\..*)"
        r"|.*\.purgatory\..*|max\.incremental\.fetch\..*|max\.request\.partition\.size\.limit"
    ),
    "use client_metrics: {endpoint: ...}": r"telemetry\.max\.bytes",
    "use metrics: {bind: ...}, in Prometheus' format": (
        r"metric\.reporters|(kafka\.)?metrics\..*|.*\.jmx\..*"
    ),
    "it belongs to Confluent's distribution; leave it out": r"confluent\..*",
}
"""Maps each piece of advice to the names it applies to. The first match is used."""

_SLIP = 0.95
"""How similar an unknown setting's name must be to one of Rivven's to count as a typo.

A typo gets no advice on replacing a Kafka setting.
"""


def unknown_setting_advice(name: str) -> str:
    """The error for an unknown name under `broker:`, with advice on what to use instead."""
    if name in TOPIC_SETTINGS and ".throttled." not in name:
        default = synonyms_of(name)
        return f"is a topic setting: use {default[0] if default else '`rivven topic alter --set`'}"
    if of_listener := re.fullmatch(r"listener\.name\.[^.]+\.(.+)", name):
        if of_listener[1].startswith("ssl."):
            return "is a Kafka setting: use tls: of that entry of listeners:, with PEM files"
        if of_listener[1] == "sasl.enabled.mechanisms":
            return "is a Kafka setting: use sasl: [...] of that entry of listeners:"
        if of_listener[1] in BROKER_SETTINGS:
            return f"is a Kafka setting: use {of_listener[1]}, which holds for all listeners"
        return unknown_setting_advice(of_listener[1])
    for advice, names in _INSTEAD.items():
        if re.fullmatch(names, name) and not difflib.get_close_matches(name, BROKER_SETTINGS, 1, _SLIP):
            return f"is a Kafka setting: {advice}"
    near = difflib.get_close_matches(name, BROKER_SETTINGS, n=1, cutoff=0.8)
    return "no such broker setting" + (f"; did you mean {near[0]}?" if near else "")
