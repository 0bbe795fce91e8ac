"""Many nodes check at once, against a provider that counts refusals as Vault does."""

import asyncio

import pytest

from rivven.cluster.questions import Replies
from rivven.keys import login_turns
from rivven.keys.login_turns import AccountAtRisk, LoginTurns
from rivven_keys.logins import PAUSE_SECONDS, Login, Logins
from tests.unit.keys.clock import HandClock

LOCKS_AT, FORGETS_AFTER = 5, 900


class Node:
    def __init__(self, site, node_id, secret):
        self.site, self.node_id, self.secret = site, node_id, secret
        self.last = secret
        self.logins = Logins(site.clock)
        self.turns = LoginTurns(self, self.logins, site.clock)

    async def ask_all(self, _question):
        await asyncio.sleep(0)
        reports = {node.node_id: node.turns.report() for node in self.site.nodes}
        await asyncio.sleep(0)
        return Replies(reports, {})

    @property
    def login(self):
        return Login("role", self.secret, self.site.only_once)

    async def check(self):
        changed, self.last = [self.login] * (self.secret != self.last), self.secret
        try:
            async with self.turns.turn([self.login], changed) as held:
                if held:
                    return "refused"
                accepted = await self.site.log_in(self.secret)
                self.logins.note(self.login, refused=not accepted)
                return "accepted" if accepted else "refused"
        except AccountAtRisk:
            return "unknown"


class Site:
    def __init__(self, secrets, valid=(), only_once=False):
        self.clock, self.valid, self.only_once = HandClock(), set(valid), only_once
        self.nodes = [Node(self, node_id, secret) for node_id, secret in enumerate(secrets)]
        self.sent, self.in_a_row, self.refused_at = [], 0, 0

    async def log_in(self, secret):
        await asyncio.sleep(0.001)
        self.clock.seconds += 0.01
        self.sent.append(secret)
        if secret in self.valid or self.clock.seconds - self.refused_at > FORGETS_AFTER:
            self.in_a_row = 0
        if secret not in self.valid:
            self.in_a_row, self.refused_at = self.in_a_row + 1, self.clock.seconds
            assert self.in_a_row < LOCKS_AT
        return secret in self.valid

    async def check(self):
        self.clock.seconds += 60
        return await asyncio.gather(*(node.check() for node in self.nodes))


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setattr(login_turns, "WAIT_SECONDS", 0.002)


async def test_shared_credential_is_sent_once_in_a_pause_and_a_changed_one_at_once():
    site = Site(["ended"] * 8, valid={"new"})
    for _ in range(int(PAUSE_SECONDS / 60)):
        assert await site.check() == ["refused"] * 8
    assert site.sent == ["ended"]
    await site.check()
    await site.check()
    assert site.sent == ["ended"] * 2
    assert all(node.logins.is_held(node.login) for node in site.nodes)  # So are the brokers' own sessions.
    for secret, result in (("mistyped", "refused"), ("new", "accepted")):
        for node in site.nodes:
            node.secret = secret
        assert await site.check() == [result] * 8
    assert site.sent.count("mistyped") == 1


@pytest.mark.medium
async def test_nodes_with_their_own_credentials_do_not_lock_their_shared_account():
    site = Site("abcdefgh", valid={"new"})
    assert sorted(await site.check()) == ["refused"] * 2 + ["unknown"] * 6
    for _ in range(20):
        site.clock.seconds += 200
        await site.check()
    site.nodes[7].secret = "new"
    assert (await site.check())[7] == "accepted"


async def test_one_refused_node_keeps_no_other_from_its_check():
    site = Site("abcd", valid="bcd")
    for _ in range(3):
        assert await site.check() == ["refused"] + ["accepted"] * 3


async def test_credential_that_the_provider_accepts_again_passes_after_the_pause():
    site = Site(["same"] * 3)
    await site.check()
    site.valid.add("same")
    site.clock.seconds += PAUSE_SECONDS
    assert await site.check() == ["accepted"] * 3
    assert not any(node.logins.is_held(node.login) for node in site.nodes)


async def test_wrong_pin_is_sent_once_by_all_nodes_together():
    site = Site(["wrong"] * 3, only_once=True)
    for _ in range(3):
        assert await site.check() == ["refused"] * 3
        site.clock.seconds += 86_400
    assert site.sent == ["wrong"]
