"""What commands show of the suspended grants of slapd's users, and what `rivven apply` does with them."""

from __future__ import annotations

import json

import pytest
import yaml

from tests.cli.in_process import Terminal
from tests.conformance.web import web_of
from tests.conformance.wire import Wire
from tests.console.visitor import Visitor
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.slapd import Slapd, dn_of

pytestmark = pytest.mark.medium


@pytest.fixture(scope="module")
def slapd(tmp_path_factory):
    with Slapd(tmp_path_factory.mktemp("slapd")) as running:
        yield running


@pytest.fixture(scope="module")
def broker(slapd, tmp_path_factory):
    """It rechecks nobody while the tests run, so only commands and logins cause look-ups."""
    settings = slapd.settings(user_filter="(title=user)")
    provider = {"name": "ldap", "settings": settings, "timeout_secs": 60, "recheck_secs": 86_400}
    extra = {"auth": {"password_provider": provider, "removal_grace_secs": 3600}}
    with PlainLoginBroker(tmp_path_factory.mktemp("broker"), extra=extra).unharmed() as made:
        yield made


def apply(broker, name, members, options=""):
    path = broker.directory / "set.yaml"
    path.write_text(json.dumps({"roles": [{"name": "admin", "members": members}]}))
    return Terminal(broker)(f"apply -f {path} --name {name} {options}")


def set_title(broker, slapd, name, title):
    """Any title but `user` filters the user out. The command makes the broker look."""
    slapd.replace(dn_of(name), title=title)
    Terminal(broker)(f"authz describe user:{name}")


def status_of(broker, who):
    return web_of(broker).as_user(who).get("/v1/users").status


@pytest.mark.parametrize(("name", "options", "status"), [("pia", "--prune", 403), ("kit", "", 200)])
def test_set_keeps_a_suspended_membership_until_it_prunes_it(broker, slapd, name, options, status):
    who, member = slapd.add_user(name, title="user"), f"member user:{name} of admin"
    apply(broker, name, [f"user:{name}"])
    assert status_of(broker, who) == 200
    set_title(broker, slapd, name, "gone")
    listed = apply(broker, name, [f"user:{name}"], options)
    assert "no changes" in listed.out and f"{member} is suspended" in listed.err
    owned = Terminal(broker).json(f"apply --list-sets --name {name}")
    assert owned == [{"kind": "member", "name": f"user:{name} of admin", "suspended": True}]
    dropped = apply(broker, name, [], options)
    assert f"- {member} (suspended)" in dropped.out if options else f"{member} is suspended" in dropped.err
    set_title(broker, slapd, name, "user")
    assert status_of(broker, who) == status


def test_listings_exports_and_reports_mark_suspended_grants(broker, slapd):
    operator, who = Terminal(broker), slapd.add_user("cy", title="user")
    operator("role grant consumer user:cy")
    token = web_of(broker).as_user(who).post("/v1/tokens", {"name": "job"}).json["info"]["id"]
    set_title(broker, slapd, "cy", "gone")
    assert "user:cy (suspended)" in operator("role describe consumer").out
    described = operator.json("role describe consumer")
    assert described["members"] == described["suspended_members"] == ["user:cy"]
    for line in (
        "authz describe user:cy",
        "authz explain --action list --resource cluster --principal user:cy",
    ):
        answer = operator.json(line)
        assert (answer["roles"], answer["suspended_roles"]) == ([], ["consumer"])
        assert "suspended roles:" in operator(line).out
    web = web_of(broker)
    rights = web.get("/v1/users/cy/rights").json
    assert rights["rights"] == ["role consumer (suspended)"]
    assert rights["tokens"] == [f"API token {token} of user:cy (suspended)"]
    assert (
        "member user:cy, through a grant (suspended)"
        in web.get("/v1/roles/consumer/sources").json["references"]
    )
    assert operator.column("auth token list --owner user:cy", "suspended") == [True]
    assert f"the token {token} is suspended" in operator("auth token list").err
    assert "its owner has left" in operator(f"auth token rotate {token}").err

    report = operator.json("audit report")
    rows = [row for row in (*report["grants"], *report["tokens"]) if row["holder"] == "user:cy"]
    assert [(row["kind"], row["suspended"]) for row in rows] == [("role", True), ("token", True)]
    assert all(row["note"].startswith("it is suspended") for row in rows)

    exported = operator("export")
    assert {"name": "consumer", "members": ["user:cy"]} in yaml.safe_load(exported.out)["roles"]
    assert "# the member user:cy of consumer is suspended" in exported.out
    assert (
        "user:cy of consumer is suspended" in exported.err and "the suspended API token job" in exported.err
    )
    (path := broker.directory / "export.yaml").write_text(exported.out)
    assert operator.json(f"apply -f {path}")["changes"] == []


def test_sessions_and_the_cached_password_end_when_another_entry_has_the_name(broker, slapd):
    who = slapd.add_user("dee", title="user")
    console = Visitor(web_of(broker).as_user(who))
    with Wire(broker.connection(account=who).with_mechanism("PLAIN")) as session:
        slapd.delete("dee")
        slapd.add_user("dee", title="user")
        slapd.replace(dn_of("dee"), userPassword="the newcomer's")
        Terminal(broker)("authz describe user:dee")
        assert session.is_closed(60)
    assert console.ask("GET", "/topics").status == 401
    assert status_of(broker, who) == 401


@pytest.mark.slow
def test_log_of_a_restart_names_the_namesake(broker, slapd):
    slapd.add_user("eli", title="user")
    Terminal(broker)("role grant producer user:eli")
    slapd.delete("eli")
    slapd.add_user("eli", title="user")
    Terminal(broker)("authz describe user:eli")
    broker.restart()
    assert "user:eli is back in the directory, but differs" in broker.logged()
    assert "user:eli has left" not in broker.logged()
