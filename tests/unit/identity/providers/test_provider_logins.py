"""The broker's side of a password provider: calls, the cache, bounds, and which answer counts."""

from __future__ import annotations

import asyncio
import threading
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from rivven.cluster.metadata.token_records import OwnerGroups, TokenOrigin
from rivven.config.oidc import OidcIssuerConfig, issuers_problem
from rivven.config.password_provider import PasswordProviderConfig
from rivven.core.tasks import Tasks
from rivven.errors import ErrorCode
from rivven.identity.authenticator import PROVIDER, Authenticated, Rejected
from rivven.identity.external_principal_names import ExternalNames, OwnNames
from rivven.identity.name_lookup import NameLookup
from rivven.identity.password_provider import Identity, Refused, Unavailable, report_step
from rivven.identity.providers.provider_calls import ProviderCalls
from rivven.identity.providers.provider_logins import CALLS_PER_ADDRESS_MAX, ClusterView, ProviderLogins
from rivven.identity.providers.provider_rechecks import ProviderRechecks
from rivven.telemetry import Metrics
from rivven.types import Principal
from tests.unit.clock import ManualClock
from tests.unit.identity.token_store import Store
from tests.unit.waiting import until

HERE, THERE = "10.0.0.1", "10.0.0.2"


class Calls:
    """Stands for `ProviderCalls`. A login's answer is fixed at once, and comes when `open` is set."""

    lookup_problem = ""
    ignores_case = True
    account = None
    password = "right"

    def __init__(self):
        self.asked, self.answer, self.open = [], Identity("ann", ["staff"]), asyncio.Event()
        self.open.set()

    async def check_password(self, name, password, on_refusal):
        self.asked.append(name)
        answer = self.answer
        await self.open.wait()
        return answer if password == self.password else Refused("no")

    async def look_up(self, name):
        return self.answer


async def is_current(_seconds):
    pass


def make_logins(catch_up=is_current, calls=None, **settings):
    users = SimpleNamespace(
        version=1, names=lambda: ["admin"], find={"admin": object()}.get, known_groups=frozenset
    )
    local = SimpleNamespace(users=users, shown=lambda _name: "(unknown)")
    section = PasswordProviderConfig(name="test", timeout_secs=60, **settings)
    calls, clock, names = calls or Calls(), ManualClock(), ExternalNames(OwnNames(users, frozenset()))
    cluster = ClusterView(catch_up, lambda _text: False)
    logins = ProviderLogins(section, calls, local, cluster, names, clock, Metrics(), Tasks(), b"key")
    return logins, calls, clock


async def settle():
    for _ in range(10):
        await asyncio.sleep(0)


async def test_logins_of_one_user_share_a_call_and_then_the_cache():
    logins, calls, clock = make_logins(prefix="dir-")
    first = await asyncio.gather(*(logins.verify("ANN", "right", HERE) for _ in range(200)))
    assert {(each.principal.name, each.groups) for each in first} == {("dir-ann", ("dir-staff",))}
    assert isinstance(await logins.verify("ANN", "right", THERE), Authenticated)
    assert len(calls.asked) == 1
    assert isinstance(await logins.verify("ANN", "wrong", HERE), Rejected)
    clock.ms += 61_000
    await logins.verify("ANN", "right", HERE)
    assert len(calls.asked) == 3


async def test_refused_password_is_sent_once_for_all_spellings_until_it_is_cleared_or_old():
    logins, calls, clock = make_logins(prefix="dir-")
    calls.open.clear()
    at_once = asyncio.gather(*(logins.verify(name, "wrong", HERE) for name in ("ann", "ANN", "Ann", "ann")))
    await settle()
    calls.open.set()
    refusals = [*await at_once, await logins.verify("aNN", "wrong", THERE)]
    assert all(isinstance(each, Rejected) and not each.unavailable for each in refusals)
    assert len(calls.asked) == 1
    assert isinstance(await logins.verify("ann", "right", HERE), Authenticated)
    await logins.verify("ann", "wrong", HERE)
    assert len(calls.asked) == 2
    assert logins.clear_refusals("dir-ann") == 1
    await logins.verify("ann", "wrong", HERE)
    clock.ms += 15 * 60_000
    await logins.verify("ann", "wrong", HERE)
    assert len(calls.asked) == 4


async def test_refusal_of_one_spelling_keeps_no_other_out_unless_the_provider_ignores_case():
    def check_password(name, password):
        return Identity(name) if (name, password) == ("ann", "right") else Refused("no")

    async with calling(check_password) as calls:
        logins, _, _ = make_logins(calls=calls)
        for name in ("Ann", "ANN"):
            assert isinstance(await logins.verify(name, "right", HERE), Rejected)
        assert isinstance(await logins.verify("ann", "right", HERE), Authenticated)
        assert "it is not asked" in (await logins.verify("Ann", "right", HERE)).reason
        assert logins.clear_refusals("ann") == 2


@pytest.mark.parametrize("answer", [Unavailable("down"), Refused("disabled", password_was_tried=False)])
async def test_outage_or_untried_password_is_not_remembered(answer):
    logins, calls, _ = make_logins()
    calls.answer = answer
    assert isinstance(await logins.verify("ann", "right", HERE), Rejected)
    calls.answer = Identity("ann")
    assert isinstance(await logins.verify("ann", "right", HERE), Authenticated)


async def test_unanswered_password_is_held_back_unless_the_user_has_last_logged_in_with_it():
    logins, _, clock = make_logins(cache_secs=0)
    sent = []

    def check_password(_name, password):
        sent.append(password)
        return Identity("ann") if len(sent) == 1 else Unavailable("silent", password_was_tried=True)

    logins.calls = ProviderCalls(SimpleNamespace(check_password=check_password), threads=1, timeout_secs=60)
    try:
        assert isinstance(await logins.verify("ann", "right", HERE), Authenticated)
        for password in ("typo", "right") * 2:
            assert (await logins.verify("ann", password, HERE)).unavailable
        assert sent == ["right", "typo", "right", "right"]
        clock.ms += 15 * 60_000
        await logins.verify("ann", "typo", HERE)
        assert sent[4:] == ["typo"]
    finally:
        logins.calls.close()


@pytest.mark.parametrize("failure", [Refused("locked"), Unavailable("slow", password_was_tried=True)])
async def test_right_password_works_within_a_minute_of_each_single_failure(failure):
    logins, calls, clock = make_logins(cache_secs=0)
    for _ in range(2):
        calls.answer = failure
        assert isinstance(await logins.verify("ann", "right", HERE), Rejected)
        calls.answer = Identity("ann")
        clock.ms += 50_000
        assert not isinstance(await logins.verify("ann", "right", HERE), Rejected)


async def test_refusal_that_comes_after_the_time_out_is_remembered():
    logins, _, _ = make_logins()
    answered = threading.Event()
    provider = SimpleNamespace(check_password=lambda *_: answered.wait(60) and Refused("no"))
    logins.calls = ProviderCalls(provider, threads=1, timeout_secs=0.2)
    try:
        assert (await logins.verify("ann", "wrong", HERE)).unavailable
        answered.set()
        await until(lambda: logins.refused.attempt_of("ann", "wrong") in logins.refused)
    finally:
        answered.set()
        logins.calls.close()


async def test_old_password_leaves_the_cache_once_the_new_one_has_logged_in():
    logins, calls, _ = make_logins()
    for name in ("ann", "ANN"):
        assert isinstance(await logins.verify(name, "right", HERE), Authenticated)
    calls.password = "new"
    assert isinstance(await logins.verify("Ann", "new", HERE), Authenticated)
    assert isinstance(await logins.verify("ANN", "right", HERE), Rejected)


async def test_slow_login_does_not_undo_a_later_refusal():
    logins, calls, clock = make_logins()
    calls.open.clear()
    slow = asyncio.create_task(logins.verify("ann", "right", HERE))
    await settle()
    clock.ms += 1
    calls.answer = Refused("disabled")
    await logins.look_up("ann")
    calls.open.set()
    assert isinstance(await slow, Rejected)
    assert isinstance(await logins.verify("ann", "right", HERE), Rejected)


@pytest.mark.parametrize(
    ("answer", "ends"),
    [
        (Identity("ann", ["staff"]), False),
        (Unavailable("down"), False),
        (Identity("ann"), True),
        (Identity("anna", ["staff"]), True),
        (Refused("gone"), True),
    ],
)
async def test_lookup_decides_whether_a_session_goes_on(answer, ends):
    logins, calls, _ = make_logins()
    login = await logins.verify("ann", "right", HERE)
    calls.answer = answer
    await logins.look_up("ann")
    assert bool(logins.no_longer_valid(login.credential, login.groups)) is ends


async def test_leavers_lose_their_sessions_although_there_are_more_than_the_cache_holds(monkeypatch):
    monkeypatch.setattr("rivven.identity.providers.provider_logins.REMEMBERED", 2)
    logins, calls, clock = make_logins()
    credentials = []
    for name in "abcde":
        calls.answer = Identity(name)
        credentials.append((await logins.verify(name, "right", HERE)).credential)
    calls.answer = Refused("gone")
    sessions = SimpleNamespace(all=lambda: [SimpleNamespace(credentials=credentials)], recheck_soon=str)
    tokens, departures = (
        SimpleNamespace(all=list),
        SimpleNamespace(users_to_look_up=set, round_ended=lambda *_: None),
    )
    await ProviderRechecks(logins, sessions, tokens, departures, list, clock, Metrics()).check_all()
    assert all(map(logins.no_longer_valid, credentials))


async def recheck_owner(has_installed_mechanisms=False, **token):
    """Returns whether a token makes a round look Ann up, and take her for the provider's."""
    logins, calls, clock = make_logins()
    store, assumed, calls.answer = Store(), [], Refused("unknown")
    store.make(owner=Principal("User", "ann"), local_owner=False, **token)
    sessions, tokens = SimpleNamespace(all=list, recheck_soon=str), SimpleNamespace(all=store.tokens.values)
    departures = SimpleNamespace(
        users_to_look_up=set,
        round_ended=lambda *_: None,
        assume_provided=lambda owner, _ids: assumed.append(owner),
    )
    await ProviderRechecks(
        logins,
        sessions,
        tokens,
        departures,
        list,
        clock,
        Metrics(),
        has_installed_mechanisms=has_installed_mechanisms,
    ).check_all()
    return logins.standing_of("ann") is not None, bool(assumed)


async def test_beside_a_mechanism_only_its_owners_own_login_shows_a_token_to_be_the_providers():
    given = {"owner_groups": OwnerGroups(("staff",), ("staff",), 0)}
    assert await recheck_owner(**given) == (True, True)
    assert await recheck_owner(True, **given) == (True, False)
    assert await recheck_owner(True, origin=TokenOrigin(PROVIDER, "alice"), **given) == (True, False)
    own = {"creator": Principal("User", "ann"), "origin": TokenOrigin(PROVIDER, "ann")}
    assert await recheck_owner(True, **own) == (True, True)


async def test_owner_is_looked_up_for_an_expired_token_which_a_departure_lists_too():
    assert await recheck_owner(expires_at_ms=0) == (True, False)
    assert await recheck_owner(revoked_at_ms=0) == (False, False)


async def test_token_that_0_7_0_stored_with_its_makers_login_outlives_the_maker():
    logins, calls, _ = make_logins()
    store, ann = Store(), Principal("User", "ann")
    store.authentication.origins[PROVIDER] = logins.no_longer_valid
    store.authentication.judge_maker = logins.maker_problem
    origin = TokenOrigin(PROVIDER, "ann", issuer="test", subject="ann")
    of_service = store.make(creator=ann, origin=origin)
    own = store.make(owner=ann, creator=ann, local_owner=False, origin=origin)
    of_other_provider = store.make(creator=ann, origin=TokenOrigin(PROVIDER, "ann", "former", "ann"))
    assert store.accepted(own.text).principal == ann
    calls.answer = Refused("gone")
    await logins.look_up("ann")
    assert store.accepted(of_service.text).principal.name == "alice"
    assert "refuses the user" in store.refused(own.text)
    assert "its prefix has changed" in store.refused(of_other_provider.text)


async def test_doubts_are_bounded_and_say_which_names_were_not_looked_up():
    logins, calls, _ = make_logins()
    lookup, calls.answer = NameLookup(None, list), Refused("unknown")
    lookup.provider = logins
    doubts = await lookup.doubts_about(["User:admin", "Role:x", *(f"User:u{n}" for n in range(101))])
    assert len(doubts) == 101
    assert sum("not checked" in doubt for doubt in doubts.values()) == 1


async def test_flood_from_one_address_is_bounded_and_leaves_room_for_others():
    logins, calls, _ = make_logins(threads=2)
    calls.open.clear()
    guesses = (logins.verify("bob", f"guess {number}", HERE) for number in range(CALLS_PER_ADDRESS_MAX + 1))
    waiting = asyncio.gather(*guesses, logins.verify("ann", "right", THERE))
    await settle()
    assert calls.asked == ["bob", "bob", "ann"]
    calls.open.set()
    assert [each.unavailable for each in (await waiting)[:-1]].count(True) == 1


async def test_guess_at_a_remembered_password_counts_as_a_failure_in_an_outage():
    logins, calls, clock = make_logins()
    await logins.verify("ann", "right", HERE)

    async def fail(*_login, on_refusal):
        return Unavailable("down")

    calls.check_password = fail
    guess = await logins.verify("ann", "a guess", THERE)
    assert (guess.code, guess.unavailable) == (ErrorCode.REQUEST_TIMED_OUT, False)
    assert (await logins.verify("bob", "a guess", THERE)).unavailable
    clock.ms += 61_000
    assert (await logins.verify("ann", "right", HERE)).unavailable


async def test_stored_login_waits_for_the_first_answer_and_keeps_only_present_groups():
    logins, calls, _ = make_logins()
    ann, calls.answer = Principal("User", "ann"), Unavailable("down")
    await logins.look_up_if_unknown(ann)
    assert "could not be looked up" in logins.groups_left(ann, ("staff", "sales"))
    calls.answer = Identity("ann", ["staff", "new"])
    await logins.look_up_if_unknown(ann)
    assert logins.groups_left(ann, ("staff", "sales")) == ("staff",)


async def test_node_that_cannot_catch_up_sends_no_password():
    async def time_out(_seconds):
        raise TimeoutError

    logins, calls, _ = make_logins(time_out)
    assert (await logins.verify("ann", "right", HERE)).unavailable
    assert calls.asked == []


async def test_provider_cannot_answer_with_a_local_name():
    logins, calls, _ = make_logins()
    calls.answer = Identity("admin")
    assert "local user" in (await logins.verify("boss@example.org", "right", HERE)).reason


@pytest.mark.parametrize(
    ("user", "password"),
    [(" ADMIN", "x"), ("bob@acme", "x"), ("bob@Acme/prod", "x"), ("ann", " rvn_1"), ("ann", "eyJa.b.c")],
)
async def test_what_may_be_a_local_secret_is_kept_local(user, password):
    logins, _, _ = make_logins()
    assert logins.why_kept_local(user, password)
    assert not logins.why_kept_local("ann@example.org", "x")


@asynccontextmanager
async def calling(check_password, timeout_secs=60.0, **more):
    provider = SimpleNamespace(check_password=check_password, **more)
    calls, before = ProviderCalls(provider, threads=1, timeout_secs=timeout_secs), set(threading.enumerate())
    try:
        yield calls
    finally:
        calls.close()
        for thread in set(threading.enumerate()) - before:
            thread.join(60)


def raise_with_password(name, password):
    raise SystemExit(f"cannot bind with\n{password}")


def raise_among_groups(name, password):
    def fetch_groups():
        yield "staff"
        raise ConnectionError("the second page is missing")

    return Identity(name, fetch_groups())


@pytest.mark.parametrize(
    "check",
    [
        raise_with_password,
        raise_among_groups,
        lambda *_: True,
        lambda *_: Identity("ann", "staff"),
        lambda *_: Identity(""),
    ],
)
async def test_exception_or_malformed_answer_is_an_outage_without_the_password(check):
    async with calling(check) as calls:
        answer = await calls.check_password("ann", "open sesame")
    assert isinstance(answer, Unavailable)
    assert "sesame" not in answer.reason and answer.reason.isprintable()


async def test_coroutine_that_blocks_times_out_without_holding_the_callers_loop(monkeypatch):
    blocks, released, loop = threading.Event(), threading.Event(), asyncio.get_running_loop()

    async def block(name, password):
        blocks.set()
        released.wait()

    async with calling(block, 3600) as calls:
        try:
            login = asyncio.create_task(calls.check_password("ann", "x"))
            await until(blocks.is_set, 60)
            monkeypatch.setattr(loop, "time", lambda now=loop.time: now() + 3600)
            assert await login == Unavailable("no answer within 3600 s")
        finally:
            released.set()


async def test_lookup_reports_its_steps_while_all_logins_hang():
    released, steps = threading.Event(), []

    async def look_up(name):
        report_step("searched")
        return Identity(name)

    async with calling(lambda *_: released.wait(), look_up=look_up) as calls:
        login = asyncio.create_task(calls.check_password("ann", "x"))
        try:
            await settle()
            assert (await calls.look_up("ann", steps.append), steps) == (Identity("ann"), ["searched"])
        finally:
            released.set()
            await login


def test_provider_beside_an_issuer_needs_a_prefix():
    issuers = [OidcIssuerConfig(issuer="https://idp.example", audiences=["rivven"], prefix="idp-")]
    assert "password_provider" in issuers_problem(issuers, False, {}, PasswordProviderConfig(name="test"))
    assert not issuers_problem(issuers, False, {}, PasswordProviderConfig(name="test", prefix="dir-"))
