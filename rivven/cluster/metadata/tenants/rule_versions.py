"""The version of a tenant's or namespace's roles and ACLs, against which a delegated change was authorised.
Pure.

The usual `version` of metadata is a per-process counter. This version is a digest of the roles and ACLs, so
the node that authorises and the controller agree on it.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import sha256
from weakref import WeakKeyDictionary

from rivven.cluster.metadata.acls import Acls
from rivven.cluster.metadata.interfaces import Image
from rivven.cluster.metadata.roles import Roles

_digests: WeakKeyDictionary[Roles | Acls, tuple[int, bytes]] = WeakKeyDictionary()


def rules_version(images: Iterable[tuple[int, Image]]) -> str:
    """Returns a digest of the roles and ACLs in `images`, which pairs the number of each tenant or namespace
    with its metadata image.
    """
    whole = sha256()
    for number, image in sorted(images, key=lambda pair: pair[0]):
        whole.update(b"%d:%s%s" % (number, _digest(image.of(Roles)), _digest(image.of(Acls))))
    return whole.hexdigest()


def _digest(family: Roles | Acls) -> bytes:
    known = _digests.get(family)
    if known is None or known[0] != family.version:
        known = _digests[family] = (
            family.version,
            sha256("\n".join(sorted(_canonical_lines(family))).encode()).digest(),
        )
    return known[1]


def _canonical_lines(family: Roles | Acls) -> list[str]:
    if isinstance(family, Acls):
        return [
            f"{rule.resource_type} {rule.pattern_type} {rule.operation} {rule.permission} "
            + ascii((rule.resource_name, rule.principal, rule.host))
            for rule in family.bindings
        ]
    roles = [(role.name, role.description, list(map(tuple, role.permits))) for role in family.roles.values()]
    return list(map(ascii, [*roles, *family.bindings()]))
