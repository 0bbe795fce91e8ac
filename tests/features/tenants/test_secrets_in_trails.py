"""Secrets in the wrong field reach no trail, log, metric or bundle, and `doctor` finds those of old lines."""

import json
import time
from base64 import urlsafe_b64encode
from contextlib import suppress
from dataclasses import replace
from urllib.parse import quote

import pytest

from rivven.audit.chain import Chain, Head, line_hash
from rivven.audit.events import AuditEvent
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client
from tests.conformance.web import web_of
from tests.conformance.wire import Closed, Refused
from tests.features.tenants.trails import own_events
from tests.shipped.broker import ShippedBroker
from tests.shipped.bundle import bundle_of
from tests.shipped.connection import Account
from tests.shipped.tenants import make_tenant, rivven_as
from tests.shipped.trail import events, log_of

pytestmark = pytest.mark.slow

PASSWORDS = ("Tr0ub4dor-and-3", "hunter@twelve34")


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {"connection.failed.authentication.delay.ms": 0}
    extra = {"logging": {"level": "debug"}, "auth": {"scram": {"iterations": 4096}}}
    with ShippedBroker(tmp_path_factory.mktemp("secrets"), settings=settings, extra=extra) as broker:
        yield broker


@pytest.fixture(scope="module")
def acme(broker):
    return make_tenant(broker, "acme")


def new_token(broker):
    return web_of(broker).post("/v1/tokens", {"name": "deploy"}).json


def new_invitation(broker, tenant):
    return web_of(broker).post("/v1/tenants", {"name": tenant, "invite": True}).json["invitation"]


def jwt(jti, expires):
    parts = (b'{"alg":"ES256"}', json.dumps({"jti": jti, "exp": expires}).encode(), bytes(range(64)))
    return ".".join(urlsafe_b64encode(part).decode().rstrip("=") for part in parts)


def fail_to_log_in(broker, name):
    account = Account(name, "token")
    assert web_of(broker).as_user(account).get("/v1/whoami").status == 401
    for token_auth in (False, True):
        with Client(broker.connection(), login=False) as client, pytest.raises((Refused, Closed)):
            client.login(account, token_auth=token_auth)


def test_no_canary_is_kept(broker, acme):
    made, web = new_token(broker), web_of(broker)
    tokens = [made["token"], made["kafka_password"], new_invitation(broker, "invited"), jwt("a", 2**40)]
    for name in (*tokens, *PASSWORDS, f"{PASSWORDS[0]}@acme/prod"):
        fail_to_log_in(broker, name)
    paths = web.get("/openapi.json").json["paths"]
    for token in tokens:
        for connection in (broker.connection(), acme.connection()):
            with Client(connection) as client:
                client.try_create_topic(token)
                client.commit(token, client.create_topic(), 0)
        with Client(broker.connection(), login=False) as client, suppress(Refused, Closed):
            client.login(broker.admin, token)
        caller, word = replace(web, headers={"User-Agent": "x" * 100 + token}), quote(token, safe="")
        assert caller.with_token(f"x{token}").get(f"/v1/whoami?{word}={word}").status == 401
        caller.post("/v1/tokens", {"name": token[:64], "owner": f"User:{token}"})
        for path, methods in paths.items():
            if "{" in path and "{tenant}" not in path:
                filled = "/".join(word if "{" in part else part for part in path.split("/"))
                for method in methods.keys() - {"delete"} if "/topics/" in path else methods:
                    caller.ask(method.upper(), filled, None if method in ("get", "delete") else {})
    web.get("/v1/audit/head")  # It answers once the lines are stored.
    kept = {"trail": events(broker), "tenant": own_events(acme), "log": broker.logged()}
    kept |= {"metrics": broker.metrics(), **bundle_of(broker)[0]}
    pieces = [made["token"][20:32], tokens[1][:12], tokens[2][4:16], tokens[3][-20:], "Tr0ub4", "twelve34"]
    assert [(name, piece) for name in kept for piece in pieces if piece in str(kept[name])] == []
    assert f"rvn_{made['info']['id']}[hidden]" in str(kept["tenant"])


def test_only_an_administrator_searches_by_the_typed_name(broker, acme):
    def found(account, *words):
        return rivven_as(broker, account, "audit", "search", *words).stdout.count("unknown user #")

    fail_to_log_in(broker, "mallory")
    fail_to_log_in(broker, "trudy@acme/prod")
    broker.until(lambda: found(broker.admin, "--remote", "--unknown-user", "mallory") == 2)
    assert found(broker.admin, log_of(broker), "--unknown-user", "mallory") == 2
    broker.until(lambda: found(acme.account(), "--unknown-user", "trudy") == 2)
    with Client(broker.connection()) as admin:
        reader = admin.create_user()
        admin.allow(reader.user, Operation.DESCRIBE, ResourceType.CLUSTER, "kafka-cluster")
    web, question = web_of(broker), "/v1/audit/name-digest?name=mallory"
    digest = web.get(question).json["name_digest"]
    assert found(reader, "--remote", "--reason", f"*{digest}*") == 2
    assert web.as_user(reader).get(question).status == 403
    assert web.as_user(reader).get("/v1/audit/exposed-tokens").status == 403
    assert web.as_user(acme.account()).get(question).json["name_digest"] != digest


def test_a_token_is_revoked_by_its_text(broker):
    first, second = new_token(broker)["token"], new_token(broker)["token"]
    for code in (0, 13):
        done = rivven_as(broker, broker.admin, "auth", "token", "revoke", first, "--yes")
        assert done.returncode == code
        assert first[4:20] in done.stdout + done.stderr and first[20:28] not in done.stdout + done.stderr
    assert web_of(broker).ask("DELETE", f"/v1/tokens/{second}").json["state"] == "revoked"
    assert web_of(broker).with_token(first).get("/v1/whoami").status == 401


def test_doctor_names_the_live_tokens_of_old_lines(broker, acme):
    def doctor(account):
        found = json.loads(rivven_as(broker, account, "doctor", "-o", "json").stdout)
        return [(each["result"], each["found"]) for each in found if each["check"] == "audit"]

    assert doctor(broker.admin) == doctor(acme.account()) == [("ok", "none")]
    cut, shorter, scram, revoked, rotated = (new_token(broker) for _ in range(5))
    web_of(broker).ask("DELETE", f"/v1/tokens/{revoked['info']['id']}")
    web_of(broker).post(f"/v1/tokens/{rotated['info']['id']}/rotate", {})
    texts = [cut["token"][:64], shorter["token"][:57], scram["kafka_password"], revoked["token"]]
    texts += [rotated["token"], new_invitation(broker, "late"), jwt("old", 1), jwt("new", time.time() + 3600)]
    broker.stop()
    last = log_of(broker).read_bytes().splitlines()[-1]
    chain = Chain(Head(json.loads(last)["sequence"] + 1, line_hash(last)))
    line = chain.append(AuditEvent("authentication", "login", reason="TEXTS"), int(time.time() * 1000)).data
    with log_of(broker).open("ab") as log:
        log.write(line.replace(b"TEXTS", " ".join(map(repr, texts)).encode()) + b"\n")
    broker.start()
    live = [f"API token {each['info']['id']}" for each in (cut, shorter, scram)]
    live += ["the invitation of tenant late", "the unexpired JWT of new"]
    assert sorted(doctor(broker.admin)) == sorted(("warning", each) for each in live)
