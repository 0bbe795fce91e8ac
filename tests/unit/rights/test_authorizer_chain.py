"""How verdicts are joined: super users, deny over allow, failing engines, a token's scope."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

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
from rivven.rights.authorizer_chain import SCOPE, SUPER_USERS, AuthorizerChain, combine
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
    """A ceiling whose entries are topic names."""

    def permits(self, scope: tuple[str, ...], action: Action) -> Decision:
        if action.resource_name in scope:
            return Decision.allow("in scope", engine=SCOPE)
        return Decision.deny("out of scope", engine=SCOPE)

    def permits_any(
        self, scope: tuple[str, ...], operation: Operation, resource_type: ResourceType
    ) -> Decision:
        return Decision.allow("some", engine=SCOPE) if scope else Decision.deny("none", engine=SCOPE)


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
    assert new_chain({"a": Silent(), "b": Silent()}).decide(ALICE, ORDERS).reason == "silent"


def test_authorizer_that_raises_denies_without_revealing_the_exception_text() -> None:
    failures: list[tuple[str, Exception]] = []
    chain = new_chain(
        {"policy": Raising(), "allow": AllowAll()},
        engine_failed=lambda name, error: failures.append((name, error)),
    )
    decision = chain.decide(ALICE, ORDERS)
    assert decision == Decision.deny("policy failed: RuntimeError", engine="policy")
    assert not chain.authorize_any(ALICE, WRITE, TOPIC).allowed
    assert [name for name, _ in failures] == ["policy", "policy"]
    assert "hunter2" not in repr(decision)


def test_authorizer_chain_allows_super_users_first_and_says_why() -> None:
    chain = new_chain({"deny": DenyAll(), "broken": Raising()}, ["User:alice"])
    decision = chain.decide(ALICE, ORDERS)
    assert (decision.allowed, decision.engine) == (True, SUPER_USERS)
    assert chain.authorize(ALICE, [ORDERS, ORDERS]) == [decision] * 2
    assert chain.authorize_any(ALICE, WRITE, TOPIC) == decision
    assert not chain.decide(replace(ALICE, principal=Principal("User", "Alice")), ORDERS).allowed
    assert not chain.decide(replace(ALICE, principal=Principal("Group", "alice")), ORDERS).allowed


@pytest.mark.parametrize("super_users", [(), ("User:alice",)])
def test_token_scope_limits_even_a_super_user(super_users: tuple[str, ...]) -> None:
    chain = new_chain({"allow": AllowAll()}, super_users, OneTopic())
    scoped = replace(ALICE, scope=("orders",))
    other = ORDERS._replace(resource_name="invoices")
    assert chain.decide(scoped, ORDERS).allowed
    assert chain.decide(scoped, other) == Decision.deny("out of scope", engine=SCOPE)
    assert [item.allowed for item in chain.authorize(scoped, [ORDERS, other])] == [True, False]
    assert chain.authorize_any(scoped, READ, TOPIC).allowed
    nothing = replace(ALICE, scope=())
    assert not chain.decide(nothing, ORDERS).allowed
    assert not chain.authorize_any(nothing, READ, TOPIC).allowed


def test_token_scope_grants_no_right_by_itself() -> None:
    chain = new_chain({"silent": Silent()}, (), OneTopic())
    scoped = replace(ALICE, scope=("orders",))
    assert chain.decide(scoped, ORDERS) == Decision.no_opinion("silent")
    assert not chain.authorize_any(scoped, READ, TOPIC).allowed


def test_token_scope_that_cannot_be_evaluated_denies_everything() -> None:
    chain = new_chain({"allow": AllowAll()}, ["User:alice"])
    scoped = replace(ALICE, scope=("topic:orders:produce",))
    assert not chain.decide(scoped, ORDERS).allowed
    assert not chain.authorize_any(scoped, READ, TOPIC).allowed
    assert not any(item.allowed for item in chain.authorize(scoped, [ORDERS, ORDERS]))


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
    stamp[0] = 1
    chain.decide(ALICE, ORDERS)
    assert len(engines["a"].asked) == 4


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


def decisions_of_every_path(chain: AuthorizerChain) -> list[Decision]:
    return [
        chain.decide(ALICE, ORDERS),
        *chain.authorize(ALICE, [ORDERS, ORDERS]),
        chain.authorize_any(ALICE, READ, TOPIC),
    ]


@pytest.mark.parametrize("answer", [Decision.allow("open", rule="r"), Decision.deny("frozen", rule="r")])
def test_decision_of_a_plugin_carries_its_configured_name(answer: Decision) -> None:
    chain = new_chain({"ours": Answering(answer)})
    assert set(decisions_of_every_path(chain)) == {replace(answer, engine="ours")}


@pytest.mark.parametrize("answer", [Decision.deny("frozen"), True, None])
@pytest.mark.parametrize("stamp", [None, tuple], ids=["uncached", "cached"])
def test_plugin_that_denies_or_gives_no_decision_overrides_a_grant_by_name(answer, stamp) -> None:
    granting = Answering(Decision.allow("open"))
    granting.steady = True
    chain = new_chain({"acl": granting, "ours": Answering(answer)}, stamp=stamp)
    assert {(each.allowed, each.engine) for each in decisions_of_every_path(chain)} == {(False, "ours")}
