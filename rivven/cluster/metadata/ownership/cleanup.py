"""Removes the ownership labels of the resources that a command deletes, whoever sent it. Pure.

An ownership label lets a set of `rivven apply` prune a resource that it has created. A label that outlived
its resource would let the set prune somebody else's new resource of that name.

The names of ownership labels are a stored format: `rivven_cli/applying` builds them the same way.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from rivven.cluster.metadata.acls import AclsRemoved
from rivven.cluster.metadata.data_rules import DataRules, RulesRevision
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.interfaces import Image
from rivven.cluster.metadata.mirrors.bridges import BridgeDropped
from rivven.cluster.metadata.ownership.labels import Marks, SetMarked
from rivven.cluster.metadata.quotas import QuotasChanged
from rivven.cluster.metadata.registry.records import SubjectVersion
from rivven.cluster.metadata.registry.subjects import Subjects
from rivven.cluster.metadata.roles import RoleDeleted, RoleRevoked, Roles
from rivven.cluster.metadata.tenants.realms import RealmDropped, RealmEvent
from rivven.cluster.metadata.topics import TopicDeleted, Topics
from rivven.cluster.metadata.users import ScramDeleted, deleted_users
from rivven.core.permission_actions import TYPE_WORDS
from rivven.protocol.namespaces import realm_of, strip_namespace_prefix, tenant_of
from rivven.types import AclBinding


def dropped_labels(events: tuple[Any, ...], image: MetadataImage) -> Iterator[Any]:
    """Yields the events that remove the ownership labels of the resources that `events` delete. They must be
    applied before `events`, which may drop the tenant or namespace that holds the labels.
    """
    # First group the events that may delete something by their realm. "" is the root.
    realms, by_realm = image.realms, dict[str, list[Any]]()
    for event in events:
        if isinstance(event, RealmEvent):
            by_realm.setdefault(event.realm, []).append(event.event)
        elif isinstance(event, RealmDropped):
            by_realm.setdefault(event.realm, []).append(event)
        elif isinstance(event, TopicDeleted):
            stored = image.topics_by_id[event.topic_id].name
            by_realm.setdefault(realm_of(stored) if realms.last_number else "", []).append(event)
        elif isinstance(
            event,
            AclsRemoved
            | RoleDeleted
            | RoleRevoked
            | ScramDeleted
            | QuotasChanged
            | RulesRevision
            | BridgeDropped
            | SubjectVersion,
        ):
            by_realm.setdefault("", []).append(event)
    for realm, own in by_realm.items():
        names = [
            f"{kind}:{realm}:{name}"
            for kind, name in _removed_resources(own, realms.images.get(realm, image))
        ]
        if not names:
            continue
        # A tenant's resource may be labelled in the root, in the tenant, or in any of its namespaces.
        tenant = tenant_of(realm)
        label_realms = ["", tenant, *(each.name for each in realms.namespaces_of(tenant))] if realm else [""]
        for label_realm in label_realms:
            labels = realms.images.get(label_realm, image).of(Marks).by_name
            if labels:
                for name in dict.fromkeys(names):
                    if name in labels:
                        ended = SetMarked(labels[name][0], 0, {name: "dropped"})
                        yield RealmEvent(label_realm, ended) if label_realm else ended


def _removed_resources(events: list[Any], image: Image) -> Iterator[tuple[str, str]]:
    """Yields the kind and the name of each resource that these events delete in one tenant or namespace, or
    in the root.
    """
    yield from (("user", user) for user in deleted_users(image, events))
    # A subject counts as deleted only when its last live version goes.
    going = {
        (each.subject, each.version) for each in events if isinstance(each, SubjectVersion) and each.deleted
    }
    for subject in sorted({subject for subject, _ in going}):
        if all((subject, each.version) in going for each in image.of(Subjects).live(subject)):
            yield "schema", subject
    for event in events:
        match event:
            case TopicDeleted(topic_id):
                yield "topic", strip_namespace_prefix(image.of(Topics).by_id[topic_id].name)
            case RealmDropped(realm):
                yield "namespace" if "/" in realm else "tenant", realm
            case BridgeDropped(name):
                yield "bridge", name
            case AclsRemoved(bindings):
                yield from (("acl", _name_of(binding)) for binding in bindings)
            case RoleDeleted(role):
                yield "role", role
                yield from (("member", f"{role} {each}") for each in image.of(Roles).members_of(role))
            case RoleRevoked(role, members):
                yield from (("member", f"{role} {each}") for each in members)
            case QuotasChanged(entity, values) if not values:
                yield "quota", json.dumps(dict(entity), sort_keys=True, ensure_ascii=False)
            # A revision has all rules that remain, so the deleted ones are those that it lacks.
            case RulesRevision():
                left = {rule.name for rule in event.rules}
                yield from (
                    ("rule", rule.name) for rule in image.of(DataRules).rules if rule.name not in left
                )


def _name_of(rule: AclBinding) -> str:
    resource = TYPE_WORDS[rule.resource_type], rule.resource_name, rule.pattern_type.name.lower()
    operation, permission = rule.operation.name.lower().replace("_", "-"), rule.permission.name.lower()
    return json.dumps([rule.principal, rule.host, *resource, operation, permission], ensure_ascii=False)
