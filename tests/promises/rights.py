"""Users whose rights a test replaces, and the rights with which each request must succeed or fail.

A right is written as in a probe's `needs`, such as `read topic:orders`.
"""

from collections import defaultdict
from typing import NamedTuple

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import CLUSTER_NAME, Operation, PatternType, Permission, ResourceType
from tests.conformance.answers import error_codes
from tests.generated.access.model import parse_needs
from tests.generated.access.sessions import SCRAM, Secret, Session

EVERYTHING = frozenset(
    f"all {kind}:*" for kind in ("cluster", "topic", "group", "transactional-id", "user", "delegation-token")
)
ERASE = "erase topic:orders"


class Rights(NamedTuple):
    allowed: frozenset[str]
    denied: frozenset[str] = frozenset()


def _acl(principal, right, permission):
    operation, resource = right.split()
    kind, _, name = resource.partition(":")
    # The probes use further groups, whose names start alike.
    is_prefix = kind == "group" and name != "*"
    if kind == "user" and name != "*":
        name = f"User:{name}"
    return m.CreateAclsRequest.AclCreation(
        resource_type=ResourceType[kind.upper().replace("-", "_")],
        resource_name={"cluster": CLUSTER_NAME, "delegation-token": "*"}.get(kind, name),
        resource_pattern_type=PatternType.PREFIXED if is_prefix else PatternType.LITERAL,
        principal=principal,
        host="*",
        operation=Operation[operation.upper().replace("-", "_")],
        permission_type=permission,
    )


def add_acls(admin, principal, allowed=(), denied=()):
    acls = [_acl(principal, right, Permission.ALLOW) for right in allowed]
    acls += [_acl(principal, right, Permission.DENY) for right in denied]
    assert not any(error_codes(admin.kafka.call(ApiKey.CREATE_ACLS, 3, m.CreateAclsRequest(creations=acls))))


class User(Session):
    """A new user. Its connections stay open while its rights change, so a stale decision shows."""

    def __init__(self, site, name=None):
        account = site.admin.kafka.create_user(name)
        super().__init__(site.broker, Secret(SCRAM, account))
        self.name = account.user
        self.last_answer = None
        self._admin = site.admin
        assert self.connect(SCRAM[0])

    def set_acls(self, allowed=(), denied=()):
        self._admin.kafka.revoke_all(self.name)
        add_acls(self._admin, f"User:{self.name}", allowed, denied)

    def is_in_console(self):
        return bool(self._cookie)

    def send(self, *request):
        self.last_answer = super().send(*request)
        return self.last_answer


def _cases_of(needs):
    """Each alternative suffices. All other rights together do not replace one that it names."""
    alternatives = parse_needs(needs.replace(" tenant", " cluster"), "orders")
    # Conditions such as `no-token` and `undenied RIGHT` are not rights.
    needed = [[each for each in conditions if len(each.split()) == 2] for conditions in alternatives]
    yield Rights(frozenset()), False
    for rights in needed:
        # A probe that names an internal topic needs that right on every topic.
        yield Rights(frozenset(right.replace("__consumer_offsets", "*") for right in rights)), True
        for right in rights:
            denied = {right}
            for other, conditions in zip(needed, alternatives, strict=True):
                if right not in other and f"undenied {right}" not in conditions:
                    denied.add(other[0])
            yield Rights((EVERYTHING | {ERASE}) - denied, frozenset(denied - {ERASE})), False


def cases_by_rights(probes):
    """For each set of rights: the probes to send with it, and whether each must be allowed."""
    cases = defaultdict(dict)
    for probe in probes:
        for rights, is_allowed in _cases_of(probe.needs):
            cases[rights][probe] = is_allowed
    return cases
