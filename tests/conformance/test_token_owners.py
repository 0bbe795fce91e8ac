"""An API token may do no more than its owner, and ends with it."""

from __future__ import annotations

import json
import time

import pytest

from rivven.errors import ErrorCode
from rivven.protocol.api import ApiKey
from rivven.protocol.messages import CreateDelegationTokenRequest, SaslHandshakeRequest
from rivven.types import Operation, ResourceType
from rivven_shared.token_text import format_token
from tests.cli.in_process import run_command
from tests.conformance.bearer import LISTENER, MECHANISM, login, message, put
from tests.conformance.client import Client, batch, fresh
from tests.conformance.scram import scram_hash
from tests.conformance.sharing import send_dead_letters
from tests.conformance.web import web_of
from tests.features.dead_letters.queues import copies, letters, queue, reject_all
from tests.shipped.broker import ShippedBroker

pytestmark = pytest.mark.slow

HASH = scram_hash("Pass-word 42!")


class Site:
    """Everybody may write to `open` and `wages`, except that two groups are denied `wages`."""

    def __init__(self, broker, users_file):
        self.broker = broker
        self.users_file = users_file

    def rivven(self, line):
        file = self.broker.connection().librdkafka_file(self.broker.directory / "admin.properties")
        before = ["--command-config", str(file), "--admin-url", self.broker.admin_url()]
        return json.loads(run_command([*before, *line.split(), "-o", "json"]).out)

    def token(self, bearer=None, **body):
        web = web_of(self.broker)
        made = (web.with_token(bearer) if bearer else web).post("/v1/tokens", {"name": "job", **body})
        assert made.status == 201, made.json
        return made.json["token"], made.json["info"]["id"]

    def info(self, token_id):
        return web_of(self.broker).get(f"/v1/tokens/{token_id}").json

    def accepts(self, bearer):
        return web_of(self.broker).with_token(bearer).get("/v1/tokens").status == 200

    def client(self, bearer):
        client = Client(self.broker.connection(), login=False)
        client.call(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism=MECHANISM))
        assert client.token(message(bearer)) == b""
        return client

    def writable(self, bearer):
        with self.client(bearer) as client:
            codes = {name: client.produce(name, batch(b"v")).error_code for name in ("open", "wages", "team")}
        assert set(codes.values()) <= {0, ErrorCode.TOPIC_AUTHORIZATION_FAILED}
        return {name for name, code in codes.items() if code == 0}

    def write_users(self, **users):
        listed = {name: {"password_hash": HASH, **keys} for name, keys in {"stays": {}, **users}.items()}
        put(self.users_file, json.dumps({"users": listed}))

    def await_user(self, name, enabled=True):
        self.broker.until(lambda: web_of(self.broker).get(f"/v1/users/{name}").json.get("enabled") is enabled)


@pytest.fixture(scope="module")
def site(tmp_path_factory, issuer):
    users_file = tmp_path_factory.mktemp("users") / "users.yaml"
    trusted = issuer.settings(groups_claim="groups", prefix="kc-")
    extra = {
        "listeners": [dict(LISTENER)],
        "auth": {"oidc": {"issuers": [trusted]}, "users_file": str(users_file)},
    }
    settings = {"connection.failed.authentication.delay.ms": 0}
    site = Site(ShippedBroker(tmp_path_factory.mktemp("broker"), settings=settings, extra=extra), users_file)
    site.write_users()
    with site.broker:
        for topic, who in (("open", "user:*"), ("wages", "user:*"), ("team", "group:kc-temps")):
            site.rivven(f"topic create {topic}")
            site.rivven(f"acl create --principal {who} --resource topic:{topic} --action produce --allow")
        for group in ("kc-temps", "interns"):
            site.rivven(
                f"acl create --principal group:{group} --resource topic:wages --action produce --deny"
            )
        yield site


def test_token_of_an_external_user_has_the_denials_of_its_groups_but_not_their_grants(site, issuer):
    name = fresh()
    jwt = issuer.token(name, groups=["temps"])
    assert site.writable(jwt) == {"open", "team"}
    given, _ = site.token(owner=f"User:kc-{name}")
    own, own_id = site.token(jwt)
    with login(site.broker, jwt) as wire:
        made = wire.call(ApiKey.CREATE_DELEGATION_TOKEN, 3, CreateDelegationTokenRequest(max_lifetime_ms=-1))
    assert site.accepts(issuer.token(name, groups=[]))
    for token in (given, own, format_token(made.token_id, made.hmac)):
        assert site.writable(token) == {"open"}
    for topic in ("open", "wages", "team"):
        told = site.rivven(f"authz explain --token-id {own_id} --action produce --resource topic:{topic}")
        assert told["allowed"] == (topic == "open")
    stranger = web_of(site.broker).with_token(issuer.token(fresh()))
    for asked in (own_id, "unknown"):
        query = f"token_id={asked}&action=produce&resource=topic:open"
        assert stranger.get(f"/v1/authz/explain?{query}").status == 403


def test_token_follows_the_newest_login_of_its_external_owner(site, issuer):
    name, now = fresh(), int(time.time())
    old = issuer.token(name, iat=now - 20)
    token, _ = site.token(old)
    assert site.writable(token) == {"open", "wages"}
    with site.client(token) as running:
        assert site.accepts(issuer.token(name, iat=now - 10, groups=["temps"]))
        assert running.is_closed()
    site.broker.restart()
    assert site.accepts(old)
    assert site.writable(token) == site.writable(site.token(old)[0]) == {"open"}
    login(site.broker, issuer.token(name, iat=now)).close()
    assert site.writable(token) == {"open", "wages"}


def test_doctor_names_a_token_until_the_groups_of_its_owner_are_known(site, issuer):
    name = fresh()
    token, token_id = site.token(owner=f"User:kc-{name}")
    _, local_id = site.token()
    named = str([each for each in site.rivven("doctor") if each["check"] == "tokens"])
    assert token_id in named and local_id not in named
    assert site.accepts(issuer.token(name, groups=["temps"]))
    site.broker.until(lambda: not site.info(token_id)["may_escape_denials"])
    assert site.writable(token) == {"open"}
    site.rivven(f"user create kc-{name} --generate")
    assert not site.accepts(token)


def test_token_made_before_its_user_has_its_denials_and_ends_with_it_across_a_stop(site):
    token, _ = site.token(owner="User:late")
    site.write_users(late={"groups": ["interns"]})
    site.await_user("late")
    assert site.writable(token) == {"open"}
    site.broker.stop()
    site.write_users()
    site.broker.start()
    assert not site.accepts(token)


@pytest.mark.parametrize("source", ["command", "file"])
def test_enabling_a_user_does_not_revive_its_tokens(site, source):
    def switch(enabled):
        if source == "file":
            site.write_users(**{name: {"enabled": enabled}})
        else:
            web_of(site.broker).ask("PATCH", f"/v1/users/{name}", {"enabled": enabled})
        site.await_user(name, enabled)

    name = fresh()
    if source == "command":
        site.rivven(f"user create {name} --generate")
    switch(True)
    token, token_id = site.token(owner=f"User:{name}")
    switch(False)
    assert web_of(site.broker).post("/v1/tokens", {"name": "t", "owner": f"User:{name}"}).status == 422
    switch(True)
    assert not site.accepts(token)
    assert site.info(token_id)["state"] == "revoked"
    assert site.accepts(site.token(owner=f"User:{name}")[0])


def test_tokens_are_found_by_creator_and_revoking_one_names_what_remains(site, issuer):
    name = fresh()
    own, own_id = site.token(issuer.token(name))
    _, given_id = site.token(owner=f"User:kc-{name}")
    assert [each["id"] for each in site.rivven(f"auth token list --creator user:kc-{name}")] == [own_id]
    listed = web_of(site.broker).get(f"/v1/tokens?creator=User:admin&owner=User:kc-{name}").json
    assert [each["id"] for each in listed["items"]] == [given_id]
    with site.client(own):
        told = site.rivven(f"auth token revoke {own_id} --yes")
    assert len(told["sessions_ended"]) == 1
    assert given_id in str(told["remaining"])


def test_dead_letters_set_with_a_token_copy_nothing_that_its_owner_is_denied(site, issuer):
    user = fresh()
    token, _ = site.token(issuer.token(user, groups=["temps"]))
    with Client(site.broker.connection()) as admin, site.client(token) as client:
        name = queue(admin, b"secret", copy="false")
        admin.allow(f"kc-{user}", Operation.ALTER_CONFIGS, ResourceType.GROUP, name)
        admin.allow(f"kc-{user}", Operation.ALL, ResourceType.TOPIC, "*")
        site.rivven(f"acl create --principal group:kc-temps --resource topic:{name} --action consume --deny")
        assert send_dead_letters(client, name, f"dlq.{name}") == 0
        reject_all(admin, name)
        site.broker.until(lambda: f"{name}' wait: User:kc-{user} lacks Read" in site.broker.logged())
        assert letters(admin, name) == []


@pytest.mark.parametrize(("taken", "reason"), [("name", "is external, and its name"), ("group", "lacks")])
def test_dead_letters_set_with_a_jwt_do_not_pass_to_a_local_namesake(site, issuer, taken, reason):
    user, group = fresh(), fresh()
    with Client(site.broker.connection()) as admin, site.client(issuer.token(user, groups=[group])) as client:
        served, held = queue(admin, b"a"), queue(admin, b"b")
        admin.allow(f"kc-{user}", Operation.ALL, ResourceType.GROUP, "*")
        for topic in (served, held, f"dlq.{served}", f"dlq.{held}"):
            site.rivven(
                f"acl create --principal group:kc-{group} --resource topic:{topic} --action all --allow"
            )
        assert [send_dead_letters(client, name, f"dlq.{name}") for name in (served, held)] == [0, 0]
        assert copies(reject_all(admin, served)) == [b"a"]
        local = {"name": f"kc-{user}"} if taken == "name" else {"name": fresh(), "groups": [f"kc-{group}"]}
        assert web_of(site.broker).post("/v1/users", local).status == 201
        reject_all(admin, held)
        refusal = f"{held}' wait: User:kc-{user} {reason}"
        site.broker.until(lambda: refusal in site.broker.logged())
        assert letters(admin, held) == []


def test_dead_letters_set_with_a_token_go_on_when_its_owner_is_created(site):
    user = fresh()
    token, _ = site.token(owner=f"User:{user}")
    with Client(site.broker.connection()) as admin:
        name = queue(admin, b"a")
        for kind in ResourceType.GROUP, ResourceType.TOPIC:
            admin.allow(user, Operation.ALL, kind, "*")
        with site.client(token) as client:
            assert send_dead_letters(client, name, f"dlq.{name}") == 0
        assert web_of(site.broker).post("/v1/users", {"name": user}).status == 201
        assert copies(reject_all(admin, name)) == [b"a"]
