"""Where the access report cannot know what needs something, it says `cannot tell` and never `unused`."""

import pytest
from msgspec.structs import replace

from rivven.cluster.metadata.tenants.idp_issuers import IdpIssuer, PutIssuer
from rivven.cluster.metadata.token_records import TokenStored
from rivven.cluster.metadata.tokens import Tokens
from rivven.cluster.metadata.users import AlterUser
from rivven.testing.authorizers import AllowAll
from rivven_client.audit.report import NEEDS
from tests.simulation.rights.plans import Login, Plan, PlannedToken, Row, Setting, rows_called
from tests.simulation.rights.world import HOUR_MS, RightsWorld

USER, MEMBERSHIP = Row("user", "", "user:ann", ""), Row("role", "", "user:ann", "role:r")
TOKEN = Row("token", "", "user:ann", "spare")


def idle_member():
    plan = Plan(("",), groups={"ann": ()}, roles={("", "r"): []}, members=[("", "r", "User:ann")])
    plan.tokens["spare"] = PlannedToken("ann", None)
    return RightsWorld(plan)


async def test_idle_user_with_its_token_and_membership_is_unused_if_nothing_needs_it():
    assert rows_called("unused", await idle_member().report_after_history()) == {USER, MEMBERSHIP, TOKEN}


async def test_report_cannot_tell_about_memberships_if_another_packages_authorizer_may_read_roles():
    world = idle_member()
    world.chains[""].engines["theirs"] = AllowAll()
    assert rows_called("cannot tell", await world.report_after_history()) == {USER, MEMBERSHIP}


async def test_report_calls_nothing_unused_if_the_broker_has_not_listed_its_needs():
    report = await idle_member().report_after_history(left_out={NEEDS: "refused"})
    assert rows_called("cannot tell", report) == {USER, MEMBERSHIP, TOKEN}


async def test_user_is_not_unused_if_a_token_that_would_end_with_it_is_newer_than_the_period():
    world = idle_member()
    token = world.image.of(Tokens).find("spare")
    world.image.apply(TokenStored(replace(token, issued_at_ms=token.issued_at_ms + HOUR_MS)))
    assert rows_called("cannot tell", await world.report_after_history()) == {USER, TOKEN}


async def test_user_with_a_token_is_not_unused_for_a_caller_who_may_not_see_all_tokens():
    plan = Plan(("",), groups={"ann": (), "bob": ()}, tokens={"spare": PlannedToken("ann", None)})
    report = await RightsWorld(plan).report_after_history(left_out={"tokens of others": "refused"})
    assert [row["state"] for row in report["users"]] == ["cannot tell", "unused"]


async def test_tenant_does_not_learn_whom_else_the_operators_policies_name():
    plan = Plan(("a",), groups={"ann": ("staff",)})
    named = 'User::"ann"', 'User::"of-another-tenant"', 'Group::"staff"', 'Group::"of-another-tenant"'
    plan.policies += [f"permit(principal in {each}, action, resource)" for each in named]
    plan.settings.append(Setting("forgotten source", "a", Login("ann"), ()))
    needs = (await RightsWorld(plan).held())[NEEDS]
    assert [each["holders"] for each in needs if each["kind"] == "runner"] == [["group:staff", "user:ann"]]


@pytest.mark.parametrize("outside", ["nothing", "certificates", "an issuer", "a tenant's issuer"])
async def test_disabled_user_is_not_unused_if_it_may_keep_a_login_from_outside_out(outside):
    namespace = "a" if outside == "a tenant's issuer" else ""
    world = RightsWorld(Plan((namespace,), groups={"ann": (), "bob": ()}))
    world.change("", AlterUser("ann", enabled=False))
    if outside == "certificates":
        world.authentication.certificates = object()
    elif outside == "an issuer":
        world.authentication.bearer.jwts = object()
    elif outside == "a tenant's issuer":
        world.change("", PutIssuer(IdpIssuer("https://login.example.com", ("rivven",))))
    states = [row["state"] for row in (await world.report_after_history())["users"]]
    assert states == ["unused" if outside == "nothing" else "cannot tell", "unused"]
