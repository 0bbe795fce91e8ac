"""What to write instead of a setting of Kafka's `server.properties` that means nothing here. Pure."""

from __future__ import annotations

import difflib
import re

from rivven.config.broker_settings import BROKER_SETTINGS

_INSTEAD = {
    "use data_dir at the top of the file": r"log\.dirs?",
    "use node: {id: N}": r"(broker|node)\.id",
    "use listeners: with name, bind, advertised and protocol": r"(advertised\.)?listeners|port|host\.name",
    "use listeners:, each with its own protocol": (
        r"(listener|inter\.broker)\..*|security\.inter\.broker\.protocol"
    ),
    "there is no controller beside the broker; leave it out, and use cluster: for several nodes": (
        r"process\.roles|(controller|zookeeper|quorum|metadata\.log)\..*"
    ),
    "use auth: {mtls_mapping: {type: rules, rules: [...]}}": r"ssl\.principal\.mapping\.rules",
    "use server: {tls: ...}": r"ssl\..*",
    "use auth: {mechanism: [...]}": r"sasl\.enabled\.mechanisms",
    "use auth: and `rivven user create`": r"sasl\..*|.*\.sasl\.jaas\.config",
    "use authorization: {super_users: [User:name]}": r"super\.users",
    "use authorization: {authorizers: [...]}": r"authorizer\.class\.name",
    "use authorization: {allow_everyone_if_no_acl_found: true}": r"allow\.everyone\.if\.no\.acl\.found",
    "use node: {rack: NAME}": r"broker\.rack",
    "the broker looks after copies and leaders by itself; leave it out": (
        r"(offsets\.topic|transaction\.state\.log)\.(replication\.factor|min\.isr)|(num\.)?replica\..*"
        r"|auto\.leader\..*|leader\..*|unclean\.leader.*"
    ),
    "transactions are always verified, and end when they are due; leave it out": (
        r"transaction\.(abort|remove|partition)\..*"
    ),
    "the broker finds out by itself; leave it out": (
        r"num\.(network|io|recovery).*threads.*|background\.threads"
    ),
    "use metrics: {bind: ...}, in Prometheus' format": r"metric\.reporters|metrics\..*|.*\.jmx\..*",
}
"""Maps each piece of advice to the names it applies to. The first match is used."""


def instead_of(name: str) -> str:
    """The error for an unknown name under `broker:`, with advice on what to use instead."""
    for advice, names in _INSTEAD.items():
        if re.fullmatch(names, name):
            return f"is Kafka's: {advice}"
    near = difflib.get_close_matches(name, BROKER_SETTINGS, n=1, cutoff=0.8)
    return "no such broker setting" + (f"; did you mean {near[0]}?" if near else "")
