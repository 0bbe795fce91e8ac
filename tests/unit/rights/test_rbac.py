"""Roles as an engine: what they grant, to whom, at what cost; scopes as ceilings."""

from __future__ import annotations

import sys
from dataclasses import replace
from itertools import permutations

import pytest

from rivven.core.permission_actions import Permit, WordError
from rivven.rights import rbac
from rivven.rights.authorizer import Action, Subject, Verdict
from rivven.rights.rbac import RbacAuthorizer, ScopeCeiling, parse_scope
from rivven.rights.roles import RoleBinding, RoleDirectory
from rivven.rights.roles_file import parse_roles
from rivven.types import CLUSTER_NAME, Operation, Principal, ResourceType
from tests.unit.rights.chains import new_chain
from tests.unit.rights.role_sources import Store, UserFile, directory_of

TOPIC, GROUP, CLUSTER = ResourceType.TOPIC, ResourceType.GROUP, ResourceType.CLUSTER
READ, WRITE, DESCRIBE = Operation.READ, Operation.WRITE, Operation.DESCRIBE


def subject(name: str = "ann", groups: tuple[str, ...] = ()) -> Subject:
    return Subject(Principal("User", name), "10.0.0.1", "main", groups)


def may(engine: RbacAuthorizer, who: Subject, operation: Operation, kind: ResourceType, name: str) -> bool:
    return engine.authorize(who, [Action(operation, kind, name)])[0].allowed


@pytest.mark.parametrize(
    ("role", "allowed", "refused"),
    [
        (
            "producer",
            [(WRITE, TOPIC, "x"), (DESCRIBE, TOPIC, "x"), (WRITE, ResourceType.TRANSACTIONAL_ID, "t")],
            [
                (READ, TOPIC, "x"),
                (READ, GROUP, "g"),
                (Operation.CREATE, TOPIC, "x"),
                (Operation.ALTER, CLUSTER, CLUSTER_NAME),
                (Operation.IDEMPOTENT_WRITE, CLUSTER, CLUSTER_NAME),
            ],
        ),
        (
            "consumer",
            [(READ, TOPIC, "x"), (READ, GROUP, "g"), (DESCRIBE, GROUP, "g"), (DESCRIBE, TOPIC, "x")],
            [(WRITE, TOPIC, "x"), (Operation.DELETE, GROUP, "g"), (DESCRIBE, CLUSTER, CLUSTER_NAME)],
        ),
        (
            "readonly",
            [
                (DESCRIBE, TOPIC, "x"),
                (DESCRIBE, CLUSTER, CLUSTER_NAME),
                (Operation.DESCRIBE_CONFIGS, TOPIC, "x"),
            ],
            [(READ, TOPIC, "x"), (WRITE, TOPIC, "x"), (Operation.ALTER, CLUSTER, CLUSTER_NAME)],
        ),
        (
            "admin",
            [
                (operation, kind, "x")
                for operation in (READ, WRITE, Operation.DELETE, Operation.ALTER_CONFIGS)
                for kind in (TOPIC, GROUP)
            ]
            + [
                (Operation.CREATE_TOKENS, ResourceType.USER, "bob"),
                (Operation.CLUSTER_ACTION, CLUSTER, CLUSTER_NAME),
            ],
            [],
        ),
    ],
)
def test_built_in_roles_allow_exactly_their_documented_actions(role, allowed, refused) -> None:
    engine = RbacAuthorizer(directory_of(users={"ann": (role,)}))
    for action in allowed:
        assert may(engine, subject(), *action), action
    for action in refused:
        (decision,) = engine.authorize(subject(), [Action(*action)])
        assert decision.verdict is Verdict.NO_OPINION, action
    assert not may(engine, subject("bob"), *allowed[0])
    assert not may(engine, replace(subject(), principal=Principal("Group", "ann")), *allowed[0])


def test_producer_role_passes_the_check_for_write_on_any_topic() -> None:
    """KIP-679: this is what lets an idempotent producer in without any right on the cluster."""
    engine = RbacAuthorizer(directory_of(users={"ann": ("producer",), "bob": ("consumer",)}))
    assert engine.authorize_any(subject("ann"), WRITE, TOPIC).allowed
    assert not engine.authorize_any(subject("bob"), WRITE, TOPIC).allowed
    assert not engine.authorize_any(subject("eve"), WRITE, TOPIC).allowed


def test_user_has_the_rights_of_each_of_its_roles() -> None:
    engine = RbacAuthorizer(directory_of(users={"ann": ("producer", "consumer")}))
    actions = [Action(operation, TOPIC, "t") for operation in (READ, Operation.DELETE, WRITE)]
    assert [decision.allowed for decision in engine.authorize(subject(), actions)] == [True, False, True]
    assert engine.authorize_any(subject(), READ, GROUP).allowed
    assert not engine.authorize_any(subject(), WRITE, GROUP).allowed


def test_rbac_decision_reason_names_the_role_and_its_line() -> None:
    text = b"roles:\n  shipping:\n    permissions:\n      - {resource: topic:orders-*, actions: [consume]}\n"
    directory = directory_of(users={"ann": ("shipping", "consumer")})
    directory.replace_file(parse_roles(text, "rbac.yaml"))
    (decision,) = RbacAuthorizer(directory).authorize(subject(), [Action(READ, TOPIC, "orders-1")])
    assert (decision.engine, decision.rule) in [
        ("rbac", "role:shipping (rbac.yaml:4)"),
        ("rbac", "role:consumer (built-in)"),
    ]
    only = directory_of(users={"ann": ("shipping",)})
    only.replace_file(parse_roles(text, "rbac.yaml"))
    (decision,) = RbacAuthorizer(only).authorize(subject(), [Action(READ, TOPIC, "orders-1")])
    assert decision.reason == "role shipping allows READ on topic:orders-* (rbac.yaml:4)"
    assert decision.rule == "role:shipping (rbac.yaml:4)"


def test_roles_can_be_granted_by_roles_file_metadata_or_users_file() -> None:
    store = Store()
    directory = RoleDirectory(lambda: store, UserFile({"filed": ("producer",)}))
    directory.replace_file(parse_roles(b"bindings: {producer: {users: [bound], groups: [g1]}}", "r"))
    store.bind("producer", "User:dynamic", "Group:g2")
    engine = RbacAuthorizer(directory)
    for name, groups in (("filed", ()), ("bound", ()), ("dynamic", ()), ("x", ("g1",)), ("x", ("a", "g2"))):
        assert may(engine, subject(name, groups), WRITE, TOPIC, "t"), name
    assert not may(engine, subject("x", ("g3",)), WRITE, TOPIC, "t")
    assert not may(engine, subject("x"), WRITE, TOPIC, "t")
    assert [(binding.role, binding.member, binding.source) for binding in directory.bindings()] == [
        ("producer", "User:bound", "file"),
        ("producer", "Group:g1", "file"),
        ("producer", "User:dynamic", "metadata"),
        ("producer", "Group:g2", "metadata"),
        ("producer", "User:filed", "users-file"),
    ]


def test_role_changes_take_effect_at_once() -> None:
    store, users = Store(), UserFile({})
    directory = RoleDirectory(lambda: store, users)
    engine = RbacAuthorizer(directory)

    def may_write() -> bool:
        """Asks twice, so that the next change meets a cached decision."""
        [answer] = {may(engine, subject(), WRITE, TOPIC, "t") for _ in range(2)}
        return answer

    assert not may_write()
    users.give("ann", "producer")
    assert may_write()
    users.give("ann")
    assert not may_write()
    store.bind("custom", "User:ann")
    assert not may_write()
    store.put("custom", Permit("topic:t", ("produce",)))
    assert may_write()
    store.put("custom", Permit("topic:u", ("produce",)))
    assert not may_write()
    directory.replace_file(parse_roles(b"bindings: {admin: {users: [ann]}}", "r"))
    assert may_write()
    directory.replace_file(parse_roles(b"", "r"))
    assert not may_write()


def test_rbac_cache_is_invalidated_by_rebuilt_metadata_with_the_same_version_number() -> None:
    stores = [Store(), Store()]
    stores[0].bind("producer", "User:ann")
    stores[1].version = stores[0].version
    current = [stores[0]]
    engine = RbacAuthorizer(RoleDirectory(lambda: current[0]))
    assert may(engine, subject(), WRITE, TOPIC, "t")
    current[0] = stores[1]
    assert not may(engine, subject(), WRITE, TOPIC, "t")


def test_role_in_the_roles_file_replaces_a_built_in_role() -> None:
    directory = directory_of(users={"ann": ("producer",)})
    text = b"roles: {producer: {permissions: [{resource: topic:events-*, actions: [produce]}]}}"
    directory.replace_file(parse_roles(text, "r.yaml"))
    engine = RbacAuthorizer(directory)
    assert may(engine, subject(), WRITE, TOPIC, "events-1")
    assert not may(engine, subject(), WRITE, TOPIC, "orders")


def test_role_defined_in_both_the_file_and_the_metadata_is_refused() -> None:
    store = Store()
    store.put("shipping", Permit("topic:t", ("produce",)))
    directory = RoleDirectory(lambda: store)
    with pytest.raises(ValueError, match="at once: shipping"):
        directory.replace_file(parse_roles(b"roles: {shipping: {}}", "r"))
    assert not directory.in_file("shipping")
    found = directory.find("shipping")
    assert found is not None
    assert found.source == "metadata"


def test_undefined_role_can_be_held_but_grants_nothing() -> None:
    directory = directory_of(users={"ann": ("ghost",)})
    assert directory.roles_of("ann", ()) == ("ghost",)
    assert not may(RbacAuthorizer(directory), subject(), WRITE, TOPIC, "t")


def test_cache_of_users_roles_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rivven.rights.roles.REMEMBERED_MAX", 10)
    directory = directory_of(users={"u25": ("admin",)})
    for i in range(30):
        assert directory.roles_of(f"u{i}", ()) == (("admin",) if i == 25 else ())
        assert len(directory._compiled.of_user) <= 10


def _cold_calls(roles: int) -> int:
    store = Store()
    for i in range(roles):
        store.put(f"r{i}", Permit(f"topic:t{i}-*", ("produce",)), Permit("group:*", ("join",)))
        store.bind(f"r{i}", f"User:u{i}")
    engine = RbacAuthorizer(RoleDirectory(lambda: store))
    may(engine, subject("u1"), WRITE, TOPIC, "first")
    calls = 0

    def count(_frame: object, event: str, _argument: object) -> None:
        nonlocal calls
        calls += event in ("call", "c_call")

    sys.setprofile(count)
    try:
        for i in range(100):
            assert may(engine, subject("u1"), WRITE, TOPIC, f"t1-{i}")
    finally:
        sys.setprofile(None)
    return calls


@pytest.mark.usefixtures("no_collection")
def test_rbac_check_does_not_get_slower_with_other_users_roles() -> None:
    assert _cold_calls(3_000) < _cold_calls(10) * 1.2


# -- scopes --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "entries",
    [
        ["topic:orders"],
        ["orders:produce"],
        ["topic:orders:eat"],
        ["role:"],
        ["role:a b"],
        [":produce"],
        [""],
        ["topic:orders:eat", "role:producer"],
        ["role:producer", "topic:orders:eat"],
        ["topic:x:"],
        ["group:g:produce"],
        [f"topic:t{i}:produce" for i in range(101)],
    ],
)
def test_meaningless_token_scopes_are_refused(entries: list[str]) -> None:
    with pytest.raises(WordError):
        parse_scope(entries)


def test_token_scopes_are_kept_as_written_without_duplicates() -> None:
    entries = ("topic:orders-*:produce,describe", "role:producer", "cluster:describe", "*:list")
    assert parse_scope([*entries, entries[0]]) == entries
    assert len(parse_scope(f"topic:t{i}:produce" for i in range(100))) == 100


def test_token_scope_narrows_what_a_user_may_do() -> None:
    directory = directory_of(users={"ann": ("admin",)})
    chain = new_chain({"rbac": RbacAuthorizer(directory)}, ["User:root"], ScopeCeiling(directory))

    def permitted(scope: tuple[str, ...], operation: Operation, kind: ResourceType, name: str) -> bool:
        answers = {
            chain.decide(replace(subject(who), scope=scope), Action(operation, kind, name)).allowed
            for who in ("ann", "root")
        }
        assert len(answers) == 1, "super users have the same ceiling"
        return answers.pop()

    orders = ("topic:orders-*:produce",)
    assert permitted(orders, WRITE, TOPIC, "orders-1")
    assert permitted(orders, DESCRIBE, TOPIC, "orders-1"), "write implies describe"
    assert not permitted(orders, WRITE, TOPIC, "invoices")
    assert not permitted(orders, READ, TOPIC, "orders-1")
    assert not permitted(orders, Operation.ALTER, CLUSTER, CLUSTER_NAME)
    assert permitted(("role:consumer",), READ, GROUP, "g")
    assert not permitted(("role:consumer",), WRITE, TOPIC, "t")
    assert not permitted(("role:ghost",), READ, TOPIC, "t")
    assert not permitted((), READ, TOPIC, "t")
    assert not permitted(("no scope at all",), READ, TOPIC, "t")
    assert permitted(("group:a:b:join", "*:describe"), READ, GROUP, "a:b")


def test_token_scope_passes_an_any_resource_check_only_if_it_grants_the_operation_on_some_resource() -> None:
    ceiling = ScopeCeiling(directory_of())
    assert ceiling.permits_any(("topic:orders-*:produce",), WRITE, TOPIC).allowed
    assert ceiling.permits_any(("role:producer",), WRITE, TOPIC).allowed
    assert not ceiling.permits_any(("topic:orders-*:consume",), WRITE, TOPIC).allowed
    assert not ceiling.permits_any((), WRITE, TOPIC).allowed
    assert not ceiling.permits_any(("nonsense",), WRITE, TOPIC).allowed


def test_token_scope_lets_through_what_any_of_its_entries_does() -> None:
    ceiling = ScopeCeiling(directory_of())
    entries = {
        "role:producer": Action(WRITE, TOPIC, "t"),
        "role:consumer": Action(READ, GROUP, "g"),
        "topic:t:delete": Action(Operation.DELETE, TOPIC, "t"),
        "cluster:describe,alter": Action(Operation.ALTER, CLUSTER, CLUSTER_NAME),
    }
    # One ceiling answers for all of them, and some begin alike.
    for scope in (*permutations(entries, 1), *permutations(entries, 2), tuple(entries)):
        for entry, action in entries.items():
            assert ceiling.permits(scope, action).allowed is (entry in scope), scope
            assert ceiling.permits_any(scope, *action[:2]).allowed is (entry in scope), scope


def test_token_scopes_that_differ_only_in_case_are_about_different_topics() -> None:
    ceiling, names = ScopeCeiling(directory_of()), ("orders", "Orders")
    for named, asked in permutations(names):
        assert ceiling.permits((f"topic:{named}:produce",), Action(WRITE, TOPIC, named)).allowed
        assert not ceiling.permits((f"topic:{named}:produce",), Action(WRITE, TOPIC, asked)).allowed


def test_token_scope_with_one_invalid_entry_allows_nothing() -> None:
    ceiling, scope = ScopeCeiling(directory_of()), ("topic:t:produce", "nonsense")
    for decision in (
        ceiling.permits(scope, Action(WRITE, TOPIC, "t")),
        ceiling.permits_any(scope, WRITE, TOPIC),
    ):
        assert (decision.verdict, decision.engine, decision.rule) == (Verdict.DENY, "scope", "scope")


def test_check_for_any_resource_outside_the_token_scope_is_denied_by_the_scope() -> None:
    decision = ScopeCeiling(directory_of()).permits_any(("role:consumer",), WRITE, TOPIC)
    assert (decision.verdict, decision.engine) == (Verdict.DENY, "scope")


@pytest.mark.parametrize("in_namespace", [False, True])
def test_token_scope_for_every_namespace_counts_only_inside_one(in_namespace: bool) -> None:
    tenant = Store()
    ceiling = ScopeCeiling(RoleDirectory(above=(lambda: tenant) if in_namespace else None))
    assert ceiling.permits(("namespace:*:produce",), Action(WRITE, TOPIC, "t")).allowed is in_namespace


def test_token_scope_follows_changes_of_the_roles_that_it_names() -> None:
    store = Store()
    ceiling = ScopeCeiling(RoleDirectory(lambda: store))
    action = Action(WRITE, TOPIC, "t")
    assert not ceiling.permits(("role:r",), action).allowed
    store.put("r", Permit("topic:t", ("produce",)))
    assert ceiling.permits(("role:r",), action).allowed
    store.put("r", Permit("topic:u", ("produce",)))
    assert not ceiling.permits(("role:r",), action).allowed


def test_caches_of_compiled_token_scopes_and_their_decisions_are_bounded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(rbac, "SCOPES_MAX", 3)
    monkeypatch.setattr("rivven.rights.rule_index.ANSWERS_MAX", 50)
    ceiling = ScopeCeiling(directory_of())
    for i in range(10):
        scope = (f"topic:t{i}:produce",)
        assert ceiling.permits(scope, Action(WRITE, TOPIC, f"t{i}")).allowed
        assert len(ceiling._scopes) <= 3
    for i in range(200):
        ceiling.permits(("topic:*:produce",), Action(WRITE, TOPIC, f"n{i}"))
    book = ceiling._scopes["topic:*:produce",].book
    assert sum(len(view._answers) for view in book.views.values()) <= 50


def test_role_binding_from_the_metadata_has_no_file_position() -> None:
    assert RoleBinding("r", "User:a", "metadata").where == ""
