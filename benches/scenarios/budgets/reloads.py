"""From a change of the policies, the roles or an issuer's keys to its effect."""

from __future__ import annotations

import time
from collections.abc import Callable

from benches.scenarios.budgets.site import ANY_POLICY, POLICIES, ROLES, Site
from benches.scenarios.budgets.timing import PROMISED_S, REST_S, ROUNDS, Cases, seconds_of, seconds_until
from rivven.errors import ErrorCode
from tests.conformance.bearer import login
from tests.conformance.client import batch, fresh
from tests.shipped.issuer import SigningKey

NEW_KEY_S = 15.0
"""Fetches of an issuer's keys are 5 s apart, and a login waits for one for 12 s at most."""

PERMIT = '@id("permit") permit(principal == User::"writer", action, resource == Topic::"ruled");\n'
FORBID = '@id("forbid") forbid(principal, action == Action::"Write", resource == Topic::"ruled");\n'
WRITER_ROLE = """\
roles: {writing: {permissions: [{resource: "topic:ruled", actions: [produce]}]}}
bindings: {writing: {users: [writer]}}
"""


def cases(site: Site) -> Cases:
    topic = site.admin.create_topic("ruled")
    with site.by_password(site.admin.create_user("writer")) as writer:

        def is_allowed() -> bool:
            return writer.produce(topic, batch(b"v")).error_code == 0

        def is_denied() -> bool:
            return writer.produce(topic, batch(b"v")).error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED

        changes = [(PERMIT, is_allowed), (PERMIT + FORBID, is_denied)] * ROUNDS
        slowest = max(_until_in_force(site, POLICIES, text, effect) for text, effect in changes)
        yield "in force: a Cedar forbid is added or removed", slowest, PROMISED_S
        slowest = max(_until_reported(site, f"permit({number}") for number in range(ROUNDS))
        yield "reported: the Cedar policies are broken", slowest, PROMISED_S
        yield (
            "in force: the policies are repaired",
            _until_in_force(site, POLICIES, PERMIT, is_allowed),
            PROMISED_S,
        )
        _until_in_force(site, POLICIES, ANY_POLICY, is_denied)
        changes = [(WRITER_ROLE, is_allowed), ("roles: {}\n", is_denied)] * ROUNDS
        slowest = max(_until_in_force(site, ROLES, text, effect) for text, effect in changes)
        yield "in force: the roles file grants or withdraws", slowest, PROMISED_S
    yield "login: an issuer has a new key", max(_login_with_a_new_key(site) for _ in range(2)), NEW_KEY_S


def _until_in_force(site: Site, name: str, text: str, effect: Callable[[], bool]) -> float:
    time.sleep(REST_S)
    assert not effect(), "the effect must come from this change"
    site.put(name, text)
    return seconds_until(effect)


def _until_reported(site: Site, broken: str) -> float:
    def failures() -> float:
        return site.broker.metric("rivven_policy_reload_failures_total")

    before = failures()
    return _until_in_force(site, POLICIES, broken, lambda: failures() > before)


def _login_with_a_new_key(site: Site) -> float:
    """The second of two such logins waits for the whole interval between two fetches."""
    site.issuer.keys = [SigningKey("ES256", fresh("key"))]
    return seconds_of(lambda: login(site.broker, site.issuer.token()).close())
