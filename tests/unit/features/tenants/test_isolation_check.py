"""The check that runs before a realm's authorizers. On a broker, other checks would hide its faults."""

from types import SimpleNamespace

import pytest

from rivven.features.tenants.isolation import (
    FOREIGN,
    INTERNAL,
    OUTSIDE_OWN_REALM,
    IsolationObserver,
    TenantIsolation,
)
from rivven.features.tenants.logins import narrower_realm
from rivven.protocol.namespaces import ForeignName, Translation, prefix_for
from rivven.rights.authorizer import Action, Subject
from rivven.types import CLUSTER_NAME, Operation, Principal, ResourceType

READ, TOPIC = Operation.READ, ResourceType.TOPIC
OWN, IMPORTED = "@acme/prod.7/", "@zeta/prod.9/shared"
NAMED = TOPIC, ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID
OTHERS = "@acme/dev.8/t", "@acme/prod.70/t", "@acme/prod.6/t", "@zeta/prod.7/t"


def wall(realm="acme/prod", *granted):
    owner = SimpleNamespace(decide=lambda _, action: SimpleNamespace(allowed=action.operation in granted))
    translation = Translation(prefix_for(realm, 7))
    return TenantIsolation(realm, translation, owner, {IMPORTED: "alias"}.get, "trail".__eq__)


def user(realm="acme/prod", **fields):
    return Subject(Principal("User", "alice", realm), "127.0.0.1", **fields)


@pytest.mark.parametrize("kind", NAMED)
def test_only_names_of_the_own_namespace_reach_the_authorizers(kind):
    assert wall().check_isolation(user(), Action(READ, kind, f"{OWN}t")) == Action(READ, kind, "t")
    assert wall().check_isolation(user(), Action(READ, kind, "t")) is FOREIGN
    for name in OTHERS:
        for realm in "acme/prod", "acme", "":
            assert wall(realm).check_isolation(user(realm), Action(READ, kind, name)) is FOREIGN
    for name in "@acme.7/t", IMPORTED:
        assert wall("acme").check_isolation(user("acme"), Action(READ, kind, name)) is FOREIGN


@pytest.mark.parametrize("prefix", [OWN, ""])
def test_name_of_another_namespace_is_never_translated_for_a_response(prefix):
    for name in OTHERS:
        assert not Translation(prefix).knows(name)
        with pytest.raises(ForeignName):
            Translation(prefix).local_topic(name)


@pytest.mark.parametrize(
    "action", [Action(READ, TOPIC, f"{OWN}t"), Action(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME)]
)
def test_other_tenants_and_closed_realms_are_denied_everything(action):
    for realm in "", "zeta/prod", "acme2/prod", "ac/prod":
        assert wall().check_isolation(user(realm), action) is OUTSIDE_OWN_REALM
    assert wall("").check_isolation(user(), action) is OUTSIDE_OWN_REALM
    closed = wall()
    closed.closed = True
    assert closed.check_isolation(user(), action) is closed.refusal(user()) is OUTSIDE_OWN_REALM


def test_import_can_only_be_read_and_described_and_only_as_a_topic():
    actions = [Action(operation, kind, IMPORTED) for operation in Operation for kind in NAMED]
    checked = [wall().check_isolation(user(), action) for action in actions]
    passed = {each for each in checked if each is not FOREIGN}
    assert passed == {Action(READ, TOPIC, "alias"), Action(Operation.DESCRIBE, TOPIC, "alias")}


def test_internal_topic_needs_an_administrator_of_the_tenant_or_the_cluster():
    assert wall("").check_isolation(user(""), Action(READ, TOPIC, "trail")) is INTERNAL
    action, scoped = Action(Operation.DESCRIBE, TOPIC, f"{OWN}trail"), user(scope=("cluster:*:alter",))
    assert wall().check_isolation(user(), action) is INTERNAL
    may_alter = wall("acme/prod", Operation.ALTER)
    assert may_alter.check_isolation(user(), action) == action._replace(resource_name="trail")
    assert may_alter.check_isolation(scoped, action) is INTERNAL


def test_audit_trail_gets_a_denial_without_the_name_of_another_namespace():
    names = []
    trail = SimpleNamespace(decided=lambda _subject, action, _decision: names.append(action.resource_name))
    observer = IsolationObserver(trail, trail, lambda: Translation(OWN, {"alias": IMPORTED}))
    for name in OTHERS[0], IMPORTED:
        observer.decided(user(), Action(READ, TOPIC, name), FOREIGN)
    assert names == ["", f"{OWN}alias"]


def test_selections_of_a_login_conflict_unless_one_contains_the_other():
    for wide in "", "acme", "acme/prod":
        assert narrower_realm(wide, "acme/prod") == narrower_realm("acme/prod", wide) == "acme/prod"
    for other in "ac", "acme/pro", "acme/test", "zeta", "zeta/prod":
        assert narrower_realm(other, "acme/prod") is None
