"""How verdicts are joined: super users, deny over allow, failing engines, a token's scope."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rivven.rights import authorizer_chain as chain_module
from rivven.rights.authorizer import (
    NAME_CHARACTERS_KEPT,
    Action,
    Authorizer,
    Decision,
    Subject,
    Verdict,
)
from rivven.rights.authorizer_chain import (
    SCOPE,
    STORED_SUPER_USER,
    SUPER_USERS,
    AuthorizerChain,
    combine,
)
from rivven.rights.operations import VALID_BITS
from rivven.rights.request_access import Access
from rivven.testing.authorizers import AllowAll, DenyAll
from rivven.types import CLUSTER_NAME, Operation, Principal, ResourceType
from tests.unit.rights.chains import new_chain
from tests.unit.rights.engines import Miscounting, Mute, Raising, Silent

TOPIC, READ, WRITE = ResourceType.TOPIC, Operation.READ, Operation.WRITE
ALICE = Subject(Principal("User", "alice"), "10.0.0.1", "main")
ORDERS = Action(READ, TOPIC, "orders")


class OneTopic:
    """A ceiling whose entries are topic names. Only `orders` counts in a check for any topic, to read it."""

    def permits(self, scope: tuple[str, ...], action: Action) -> Decision:
        if action.resource_name in scope:
            return Decision.allow("in scope", engine=SCOPE)
        return Decision.deny("out of scope", engine=SCOPE)

    def permits_any(
        self, scope: tuple[str, ...], operation: Operation, resource_type: ResourceType
    ) -> Decision:
        if "orders" in scope and (operation, resource_type) == (READ, TOPIC):
            return Decision.allow("some", engine=SCOPE)
        return Decision.deny("none", engine=SCOPE)


@pytest.mark.parametrize(
    ("engines", "allowed"),
    [
        ([], False),
        ([AllowAll()], True),
        ([DenyAll()], False),
        ([Silent()], False),
        ([Silent(), Silent()], False),
        ([Silent(), AllowAll()], True),
        ([AllowAll(), Silent()], True),
        ([AllowAll(), DenyAll()], False),
        ([DenyAll(), AllowAll()], False),
        ([AllowAll(), AllowAll()], True),
        ([Miscounting()], False),
        ([Miscounting(), AllowAll()], False),
        ([Raising()], False),
        ([Raising(), AllowAll()], False),
        ([AllowAll(), Raising()], False),
        ([AllowAll(), Mute()], False),
    ],
    ids=lambda value: "+".join(type(item).__name__ for item in value) if isinstance(value, list) else None,
)
def test_authorizer_chain_allows_if_one_engine_allows_and_none_denies(
    engines: list[Authorizer], allowed: bool
) -> None:
    access = Access(ALICE, new_chain({str(i): engine for i, engine in enumerate(engines)}))
    assert access.allowed(READ, TOPIC, "orders") is allowed
    assert access.probe(READ, TOPIC, "orders") is allowed
    assert access.filter(READ, TOPIC, ["orders", "invoices"]) == (
        {"orders", "invoices"} if allowed else set()
    )
    assert access.authorized_operations(TOPIC, "orders") == (VALID_BITS[TOPIC] if allowed else 0)
    assert access.allowed(Operation.CREATE, ResourceType.CLUSTER, CLUSTER_NAME) is allowed
    if not any(isinstance(engine, Miscounting) for engine in engines):
        assert access.allowed_any(WRITE, TOPIC) is allowed


def test_authorizer_chain_keeps_the_reason_of_the_deciding_engine() -> None:
    chain = new_chain({"silent": Silent(), "allow": AllowAll(), "deny": DenyAll()})
    assert chain.decide(ALICE, ORDERS) == Decision.deny("DenyAll", engine="deny")
    assert new_chain({"s": Silent(), "a": AllowAll()}).decide(ALICE, ORDERS).reason == "AllowAll"
    assert new_chain({}).decide(ALICE, ORDERS).reason == "no authorizer is configured"
    of_acls = Decision(False, "no rule", Verdict.NO_OPINION, "acl", "default")
    assert new_chain({"a": Answering(of_acls)}).decide(ALICE, ORDERS) == of_acls
    both = new_chain({"a": Answering(of_acls), "b": Silent()})
    assert both.decide(ALICE, ORDERS) == Decision.no_opinion("no rule; silent"), "no engine alone has decided"


@pytest.mark.parametrize("stamp", [None, tuple], ids=["uncached", "cached"])
def test_authorizer_that_raises_denies_without_revealing_the_exception_text(stamp) -> None:
    failures: list[tuple[str, Exception]] = []
    chain = new_chain(
        {"policy": Raising(), "allow": Steady()},
        stamp=stamp,
        engine_failed=lambda name, error: failures.append((name, error)),
    )
    decision = chain.decide(ALICE, ORDERS)
    assert decision == Decision.deny("policy failed: RuntimeError", engine="policy")
    assert chain.authorize_any(ALICE, WRITE, TOPIC) == decision
    assert [(name, type(error)) for name, error in failures] == [("policy", RuntimeError)] * 2
    assert "hunter2" not in repr(decision)


def test_authorizer_chain_allows_super_users_first_and_says_why() -> None:
    chain = new_chain({"deny": DenyAll(), "broken": Raising()}, ["User:root", "User:alice"])
    decision = chain.decide(ALICE, ORDERS)
    assert (decision.allowed, decision.engine) == (True, "super-users")
    assert chain.authorize(ALICE, [ORDERS, ORDERS]) == [decision] * 2
    assert chain.authorize_any(ALICE, WRITE, TOPIC) == decision
    assert not chain.decide(replace(ALICE, principal=Principal("User", "Alice")), ORDERS).allowed
    assert not chain.decide(replace(ALICE, principal=Principal("Group", "alice")), ORDERS).allowed


def test_super_users_that_are_given_as_a_dictionary_may_change_at_any_time() -> None:
    super_users = {}
    chain = new_chain({"silent": Silent()}, super_users, stamp=tuple)
    super_users["User:alice"] = STORED_SUPER_USER
    found = {(each.allowed, each.engine, each.rule) for each in decisions_of_every_path(chain)}
    assert found == {(True, SUPER_USERS, "settings of the user")}
    super_users.clear()
    assert not any(each.allowed for each in decisions_of_every_path(chain))


class Wall:
    """Keeps bob out, and gives the engines each name with a prefix."""

    denial = Decision.deny("another tenant's", engine="wall")

    def refusal(self, subject):
        return self.denial if subject.principal.name == "bob" else None

    def check_isolation(self, subject, action):
        return self.refusal(subject) or action._replace(resource_name=f"acme.{action.resource_name}")


@pytest.mark.parametrize("super_users", [(), ("User:bob",)])
def test_tenant_isolation_comes_before_super_users_engines_and_the_cache(super_users) -> None:
    engine, bob = Steady(), replace(ALICE, principal=Principal("User", "bob"))
    chain = new_chain({"allow": engine}, super_users, stamp=tuple)
    assert chain.decide(bob, ORDERS).allowed
    chain.wall = Wall()
    assert set(decisions_of_every_path(chain, bob)) == {Wall.denial}
    assert chain.explain(bob, ORDERS).verdicts[0] == ("wall", Wall.denial)
    assert chain.decide(ALICE, ORDERS).allowed
    assert engine.asked[-1][-1] == "acme.orders"
    assert all(each.allowed for each in decisions_of_every_path(chain))
    assert [name for name, _ in chain.explain(ALICE, ORDERS).verdicts] == ["allow"]


@pytest.mark.parametrize("super_users", [(), ("User:alice",)])
def test_token_scope_limits_even_a_super_user(super_users: tuple[str, ...]) -> None:
    chain = new_chain({"allow": AllowAll()}, super_users, OneTopic())
    scoped = replace(ALICE, scope=("refunds", "orders"))
    other = ORDERS._replace(resource_name="invoices")
    granted = chain.decide(ALICE, ORDERS)
    assert granted.allowed
    assert chain.decide(scoped, ORDERS) == granted, "the audit trail names the grant, not the scope"
    assert chain.explain(scoped, ORDERS).verdicts[-1] == (SCOPE, Decision.allow("in scope", engine=SCOPE))
    assert chain.decide(scoped, other) == Decision.deny("out of scope", engine=SCOPE)
    assert [item.allowed for item in chain.authorize(scoped, [ORDERS, other])] == [True, False]
    assert chain.authorize_any(scoped, READ, TOPIC) == granted
    assert not chain.authorize_any(scoped, WRITE, TOPIC).allowed
    nothing = replace(ALICE, scope=())
    assert not chain.decide(nothing, ORDERS).allowed
    assert not chain.authorize_any(nothing, READ, TOPIC).allowed
    assert not any(item.allowed for item in chain.authorize(nothing, [ORDERS, other]))


def test_token_scope_grants_no_right_by_itself() -> None:
    chain = new_chain({"silent": Silent()}, (), OneTopic())
    for scope in ("orders",), ("invoices",):
        scoped = replace(ALICE, scope=scope)
        assert chain.decide(scoped, ORDERS) == Decision.no_opinion("silent")
        assert chain.authorize_any(scoped, READ, TOPIC) == Decision.no_opinion("silent")


def test_token_scope_that_cannot_be_evaluated_denies_everything() -> None:
    chain = new_chain({"allow": AllowAll()}, ["User:alice"])
    scoped = replace(ALICE, scope=("topic:orders:produce",))
    assert {(each.allowed, each.engine) for each in decisions_of_every_path(chain, scoped)} == {
        (False, "scope")
    }


def test_authorizer_chain_version_rises_whenever_the_rules_change() -> None:
    stamp = [0]
    chain = new_chain({}, stamp=lambda: stamp[0])
    first = chain.version
    assert chain.version == first
    stamp[0] = 7
    second = chain.version
    assert second > first
    stamp[0] = 0
    assert chain.version > second, "an image that was rebuilt counts anew, the version does not"


def test_authorizer_chain_explanation_lists_the_verdict_of_every_engine() -> None:
    chain = new_chain({"deny": DenyAll(), "allow": AllowAll()}, ["User:alice"], OneTopic())
    found = chain.explain(replace(ALICE, scope=("x",)), ORDERS)
    assert [name for name, _ in found.verdicts] == [SUPER_USERS, "deny", "allow", SCOPE]
    assert [verdict.verdict for _, verdict in found.verdicts] == [
        Verdict.ALLOW,
        Verdict.DENY,
        Verdict.ALLOW,
        Verdict.DENY,
    ]
    assert found.decision.engine == SCOPE


verdicts = st.sampled_from([Decision.allow("a"), Decision.deny("d"), Decision.no_opinion("n")])


@given(st.lists(verdicts, max_size=6).flatmap(lambda made: st.tuples(st.just(made), st.permutations(made))))
def test_order_of_authorizers_in_the_chain_never_changes_the_verdict(
    pair: tuple[list[Decision], list[Decision]],
) -> None:
    made, permuted = pair
    decision = combine(made)
    assert combine(permuted).verdict is decision.verdict
    kinds = {item.verdict for item in made}
    assert decision.allowed is (Verdict.ALLOW in kinds and Verdict.DENY not in kinds)


class Steady(AllowAll):
    """Says so of itself."""

    steady = True


def test_authorizer_chain_caches_decisions_until_the_rules_change() -> None:
    engines, stamp = {"a": Steady(), "b": Steady()}, [0]
    chain = new_chain(engines, stamp=lambda: stamp[0])
    for _ in range(3):
        assert chain.decide(ALICE, ORDERS).allowed
    assert [len(engine.asked) for engine in engines.values()] == [1, 1]
    chain.decide(replace(ALICE, listener="another", client_id="app", tls=True), ORDERS)
    assert len(engines["a"].asked) == 1, "steady engines do not look at how somebody came in"
    chain.decide(replace(ALICE, host="10.0.0.2"), ORDERS)
    chain.decide(ALICE, ORDERS._replace(operation=WRITE))
    assert len(engines["a"].asked) == 3, "another address and another operation are other questions"
    for changed, asked in (1, 4), (0, 5):
        stamp[0] = changed
        chain.decide(ALICE, ORDERS)
        assert len(engines["a"].asked) == asked


def test_cached_decision_answers_no_other_operation_type_or_name() -> None:
    class Repeating(Steady):
        def authorize(self, subject: Subject, actions: Sequence[Action]) -> list[Decision]:
            return [Decision.allow(repr(action)) for action in actions]

    chain = new_chain({"it": Repeating()}, stamp=tuple)
    operations = [operation for operation in Operation if operation is not Operation.ERASE]
    longest = "t" * NAME_CHARACTERS_KEPT
    for parts in product(operations, ResourceType, ("orders", "Orders", longest, f"{longest}2")):
        action = Action(*parts)
        assert chain.decide(ALICE, action).reason == repr(action)


class Settled(AllowAll):
    """Says of itself that it answers by all of the subject."""

    settled = True


@pytest.mark.parametrize(
    "other",
    [
        {"principal": Principal("User", "bob")},
        {"host": "10.0.0.2"},
        {"listener": "another"},
        {"groups": ("g",)},
        {"mechanism": "PLAIN"},
        {"tls": True},
        {"client_id": "app"},
        {"scope": ("orders",)},
    ],
    ids=lambda value: next(iter(value)),
)
def test_authorizer_chain_does_not_reuse_cached_verdicts_for_a_different_subject(
    other: dict[str, object],
) -> None:
    engines = {"settled": Settled(), "steady": Steady()}
    chain = new_chain(engines, (), OneTopic(), stamp=lambda: 0)
    for _ in range(3):
        assert chain.decide(ALICE, ORDERS).allowed
    assert [len(engine.asked) for engine in engines.values()] == [1, 1]
    another = replace(ALICE, **other)  # type: ignore[arg-type]
    for _ in range(3):
        assert chain.decide(another, ORDERS).allowed
    assert [len(engine.asked) for engine in engines.values()] == [2, 2]


def test_authorizer_chain_caches_no_verdicts_if_it_cannot_detect_rule_changes() -> None:
    engine = Settled()
    chain = new_chain({"it": engine})
    chain.decide(ALICE, ORDERS)
    chain.decide(ALICE, ORDERS)
    assert len(engine.asked) == 2


def test_authorizer_chain_caches_only_authorizers_with_fixed_verdicts_and_asks_the_others_each_time() -> None:
    settled = Settled()
    turns = (Verdict.NO_OPINION, Verdict.DENY, Verdict.ALLOW)
    chain = new_chain({"turning": Turning(*turns), "settled": settled}, stamp=lambda: 0)
    assert [chain.decide(ALICE, ORDERS).allowed for _ in turns] == [True, False, True]
    assert len(settled.asked) == 1


def test_authorizer_chain_cache_does_not_grow_with_changing_client_ids(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Also where nothing about them is worth remembering."""
    monkeypatch.setattr(chain_module, "KNOWN_MAX", 50)

    class Failing(Settled):
        def authorize(self, subject: Subject, actions: Sequence[Action]) -> list[Decision]:
            raise RuntimeError

    for engine in (Settled(), Failing()):
        chain = new_chain({"it": engine}, stamp=lambda: 0)
        for number in range(200):
            chain.decide(replace(ALICE, client_id=f"c{number}"), ORDERS)
            assert len(chain._known) + sum(map(len, chain._known.values())) <= 50


class Turning(Silent):
    """An engine without a stamp, whose verdict changes from one question to the next."""

    def __init__(self, *verdicts: Verdict) -> None:
        self.verdicts = list(verdicts)

    def authorize(self, subject: Subject, actions: Sequence[Action]) -> list[Decision]:
        verdict = self.verdicts.pop(0)
        return [Decision(verdict is Verdict.ALLOW, "turning", verdict, "turning")] * len(actions)


def test_authorizer_chain_caches_only_cacheable_authorizers_and_merges_fresh_verdicts_of_the_others() -> None:
    turns = (Verdict.NO_OPINION, Verdict.DENY, Verdict.ALLOW)
    steady = Steady()
    chain = new_chain({"turning": Turning(*turns), "steady": steady}, stamp=lambda: 0)
    assert [chain.decide(ALICE, ORDERS).allowed for _ in turns] == [True, False, True]
    assert len(steady.asked) == 1
    silent = Silent()
    silent.steady = True  # type: ignore[attr-defined]
    chain = new_chain({"silent": silent, "turning": Turning(*turns)}, stamp=lambda: 0)
    found = [chain.decide(ALICE, ORDERS) for _ in turns]
    assert [item.verdict for item in found] == list(turns)
    assert found[0].reason == "silent; turning"
    assert found[2].engine == "turning"


@pytest.mark.parametrize("engine", [AllowAll(), Steady()])
def test_authorizer_chain_caches_nothing_that_it_could_not_invalidate(engine: AllowAll) -> None:
    stamp = None if engine.__class__ is Steady else lambda: 0
    chain = new_chain({"it": engine}, stamp=stamp)
    chain.decide(ALICE, ORDERS)
    chain.decide(ALICE, ORDERS)
    assert len(engine.asked) == 2


def test_authorizer_chain_does_not_cache_an_engine_failure() -> None:
    class Flaky(Steady):
        def authorize(self, subject: Subject, actions: Sequence[Action]) -> list[Decision]:
            if not self.asked:
                self.asked.append(("", READ, TOPIC, ""))
                raise RuntimeError
            return super().authorize(subject, actions)

    chain = new_chain({"it": Flaky()}, stamp=lambda: 0)
    assert not chain.decide(ALICE, ORDERS).allowed
    assert chain.decide(ALICE, ORDERS).allowed


def test_authorizer_chain_cache_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chain_module, "KNOWN_MAX", 50)
    chain = new_chain({"it": Steady()}, stamp=lambda: 0)
    for number in range(200):
        chain.decide(ALICE, ORDERS._replace(resource_name=f"t{number}"))
        assert sum(map(len, chain._known.values())) <= 50


def test_chain_decides_alike_if_a_shared_limit_empties_its_cache_in_the_middle_of_a_decision() -> None:
    engine = Steady()
    chain = new_chain({"it": engine}, stamp=tuple)
    chain.remembering = AuthorizerChain.forget_all
    assert chain.decide(ALICE, ORDERS).allowed
    assert chain.decide(ALICE, ORDERS).allowed
    assert len(engine.asked) == 2


def test_caller_that_invents_names_evicts_only_its_own_decisions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chain_module, "KNOWN_MAX", 20)
    monkeypatch.setattr(chain_module, "KNOWN_OF_ONE_MAX", 10)
    engine, bob = Steady(), replace(ALICE, principal=Principal("User", "bob"))
    chain = new_chain({"it": engine}, stamp=tuple)
    for number in range(50):
        chain.decide(ALICE, ORDERS)
        chain.decide(bob, ORDERS._replace(resource_name=f"t{number}"))
    assert len(engine.asked) == 1 + 50


@pytest.mark.parametrize("more", [0, 1])
def test_authorizer_chain_does_not_cache_decisions_on_very_long_names(more: int) -> None:
    engine = Steady()
    chain = new_chain({"it": engine}, stamp=lambda: 0)
    for _ in range(3):
        assert chain.decide(ALICE, ORDERS._replace(resource_name="t" * (NAME_CHARACTERS_KEPT + more))).allowed
    assert len(engine.asked) == (3 if more else 1)


@pytest.mark.parametrize("scope", [None, ("orders",), ("invoices",)])
def test_token_scope_also_limits_cached_decisions(scope: tuple[str, ...] | None) -> None:
    chain = new_chain({"it": Steady()}, (), OneTopic(), stamp=lambda: 0)
    assert chain.decide(ALICE, ORDERS).allowed
    assert chain.decide(replace(ALICE, scope=scope), ORDERS).allowed is (scope != ("invoices",))


class Answering:
    """A plug-in that gives one answer to every question."""

    def __init__(self, answer) -> None:
        self.answer = answer

    def authorize(self, subject, actions):
        return [self.answer] * len(actions)

    def authorize_any(self, subject, operation, resource_type):
        return self.answer


def decisions_of_every_path(chain: AuthorizerChain, subject: Subject = ALICE) -> list[Decision]:
    return [
        chain.decide(subject, ORDERS),
        *chain.authorize(subject, [ORDERS, ORDERS]),
        chain.authorize_any(subject, READ, TOPIC),
    ]


@pytest.mark.parametrize("answer", [Decision.allow("open", rule="r"), Decision.deny("frozen", rule="r")])
def test_decision_of_a_plugin_carries_its_configured_name(answer: Decision) -> None:
    chain = new_chain({"ours": Answering(answer)})
    assert set(decisions_of_every_path(chain)) == {replace(answer, engine="ours")}
    named = replace(answer, engine="its own")
    assert set(decisions_of_every_path(new_chain({"ours": Answering(named)}))) == {named}


@pytest.mark.parametrize("answer", [Decision.deny("frozen"), True, None])
@pytest.mark.parametrize("stamp", [None, tuple], ids=["uncached", "cached"])
def test_plugin_that_denies_or_gives_no_decision_overrides_a_grant_by_name(answer, stamp) -> None:
    granting = Answering(Decision.allow("open"))
    granting.steady = True
    engines = {"acl": granting, "before": AllowAll(), "ours": Answering(answer), "after": AllowAll()}
    chain = new_chain(engines, stamp=stamp)
    assert {(each.allowed, each.engine) for each in decisions_of_every_path(chain)} == {(False, "ours")}


@pytest.mark.parametrize("count", [0, 2])
@pytest.mark.parametrize("stamp", [None, tuple], ids=["uncached", "cached"])
def test_plugin_that_miscounts_its_grants_denies_by_name(count, stamp) -> None:
    engine = Silent()
    engine.authorize = lambda _subject, _actions: [Decision.allow("open")] * count
    decision = new_chain({"acl": Steady(), "ours": engine}, stamp=stamp).decide(ALICE, ORDERS)
    assert (decision.verdict, decision.engine) == (Verdict.DENY, "ours")


def test_every_path_finds_the_first_denial_or_else_the_first_grant_however_many_engines_are_cached() -> None:
    answers = (
        Decision.allow("a", rule="r"),
        Decision.deny("d", rule="r"),
        Decision.no_opinion("n", engine="own"),
    )
    for given_answers, cached, groups in product(product(answers, repeat=3), range(4), ((), (("temps",),))):
        engines = {str(number): Answering(answer) for number, answer in enumerate(given_answers)}
        for engine in list(engines.values())[:cached]:
            engine.steady = True
        deciding = next((answer for answer in (answers[1], answers[0]) if answer in given_answers), None)
        expected = deciding and replace(deciding, engine=str(given_answers.index(deciding)))
        chain, subject = new_chain(engines, stamp=tuple), replace(ALICE, owner_groups=groups)
        for decision in (*decisions_of_every_path(chain, subject), chain.decide(subject, ORDERS)):
            assert decision == expected if deciding else decision.verdict is Verdict.NO_OPINION


def test_each_action_of_a_request_gets_its_own_decision() -> None:
    class Naming(Silent):
        """Gives its answer about one topic."""

        def __init__(self, topic, answer):
            self.topic, self.answer = topic, answer

        def authorize(self, subject, actions):
            return [
                self.answer if each.resource_name == self.topic else Decision.no_opinion("")
                for each in actions
            ]

    allow, deny = Decision.allow("open"), Decision.deny("frozen")
    chain = new_chain(
        {"1": Naming("a", allow), "2": Naming("b", allow), "3": Naming("b", deny), "4": Naming("c", allow)}
    )
    found = chain.authorize(ALICE, [ORDERS._replace(resource_name=name) for name in "abcd"])
    assert [(each.allowed, each.engine) for each in found] == [
        (True, "1"),
        (False, "3"),
        (True, "4"),
        (False, ""),
    ]


@pytest.mark.parametrize("limit", [Decision.deny("temps"), Decision.no_opinion("temps")])
def test_refusal_for_the_owners_groups_never_weakens_a_denial_and_names_the_engine(limit) -> None:
    class ByGroup:
        def __init__(self, own):
            self.own = own

        def authorize(self, subject, actions):
            return [self.authorize_any(subject, *action[:2]) for action in actions]

        def authorize_any(self, subject, operation, resource_type):
            return limit if "temps" in subject.groups else self.own

    subject = replace(ALICE, owner_groups=(("temps",), ("staff",)))
    chain = new_chain({"allow": AllowAll(), "ours": ByGroup(Decision.deny("own"))})
    assert set(decisions_of_every_path(chain, subject)) == {Decision.deny("own", engine="ours")}
    chain = new_chain({"allow": AllowAll(), "ours": ByGroup(Decision.allow("own"))})
    expected = (False, "ours") if limit.verdict is Verdict.DENY else (True, "allow")
    assert {(each.allowed, each.engine) for each in decisions_of_every_path(chain, subject)} == {expected}
