"""Secrets in the wrong field reach no trail, log, metric or bundle, and `doctor` finds those of old lines."""

import json
import random
import socket
import time
from base64 import urlsafe_b64encode
from collections import Counter
from contextlib import closing, suppress
from dataclasses import replace

import pytest

from rivven.identity.passwords import generate_password
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey as K
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client, fresh
from tests.conformance.web import web_of
from tests.conformance.wire import Closed, Refused
from tests.console.visitor import Visitor
from tests.features.tenants import canaries
from tests.features.tenants.isolation import routes
from tests.features.tenants.isolation.aims import SHARED, Aim, Ids
from tests.features.tenants.isolation.party import Party
from tests.features.tenants.isolation.world import PLAIN, SETTINGS
from tests.features.tenants.trails import own_lines
from tests.shipped.broker import ShippedBroker
from tests.shipped.bundle import bundle_of
from tests.shipped.connection import Account
from tests.shipped.tenants import admin_of, make_tenant, rivven_as
from tests.shipped.trail import append_unredacted, log_of

pytestmark = pytest.mark.slow

PASSWORDS = ("Tr0ub4dor-and-3", "hunter@twelve34")


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    extra = {"logging": {"level": "debug"}, "auth": {"scram": {"iterations": 4096}}}
    extra["tenants"] = {"issuer_networks": ["127.0.0.1/32"]}
    options = {"settings": SETTINGS, "protocols": (PLAIN, "sasl_ssl"), "extra": extra}
    with ShippedBroker(tmp_path_factory.mktemp("secrets"), **options) as broker:
        yield broker


@pytest.fixture(scope="module")
def issuer_url():
    """A port of the test itself, which refuses connections."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield f"https://127.0.0.1:{held.getsockname()[1]}"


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


def try_logins(broker, secret):
    """The secret in each field of each way to log in."""
    web = web_of(broker).as_nobody()
    fail_to_log_in(broker, secret)
    callers = [web.with_token(f"x{secret}"), replace(web, authorization=secret)]
    callers += [web.as_user(Account(*pair)) for pair in ((secret, "a"), (f"a@{secret}", "a"), ("a", secret))]
    headers = dict.fromkeys(("Cookie", "X-CSRF-Token", "X-Request-Id", "X-Forwarded-For"), secret)
    callers.append(replace(web_of(broker), headers=headers | {"User-Agent": "x" * 100 + secret}))
    for caller in callers:
        caller.post("/console/session", None)
        caller.post("/registry/subjects/a/versions", {})
        caller.post("/v1/topics", {"name": fresh()})
    for form in canaries.token_forms():
        web.post_form("/v1/tenants/acme/token", canaries.filled("", form, secret)[1].decode())
    admin = broker.admin
    messages = [("PLAIN", f"{secret}\0{admin.user}\0{admin.password}"), ("PLAIN", f"\0{secret}\0a")]
    messages += [("PLAIN", f"\0{admin.user}\0{secret}"), (secret, "")]
    messages += [("OAUTHBEARER", f"n,a={secret},\1auth=Bearer {secret}\1a={secret}\1\1")]
    firsts = (f"n,a={secret},n=a,r=a", f"n,,n=a,r={secret}", f"n,,n=a,r=a,a={secret}", f"p={secret},,n=a,r=a")
    messages += [("SCRAM-SHA-256", first) for first in (secret, *firsts)]
    for mechanism, message in messages:
        with Client(broker.connection(PLAIN), login=False) as client, suppress(Refused, Closed):
            software = m.ApiVersionsRequest(client_software_name=secret, client_software_version=secret)
            client.call(K.API_VERSIONS, 3, software)
            client.call(K.SASL_HANDSHAKE, 1, m.SaslHandshakeRequest(mechanism=mechanism))
            client.token(message.encode())
            client.token(secret.encode())


def try_routes(broker, operator, tenant, secrets):
    """A secret in each field of each route, and the next one if that is refused. Returns the statuses."""

    def as_invited(method, url, body):
        caller = web_of(broker).with_token(new_invitation(broker, name := fresh()))
        return caller.ask(method, url.replace("/acme/", f"/{name}/"), body)

    aim, statuses = Aim("own", SHARED, tenant.ids[SHARED]), Counter()
    requests = [(tenant.fetch, *each) for each in canaries.of_registry()]
    for route in routes.catalogue():
        party, realm = (operator, "spare/prod") if route.operators else (tenant, tenant.realm)
        send = as_invited if route.row.invited else party.fetch
        requests += [
            (send, route.row.method, *each) for each in canaries.of_route(route, aim, realm, party.url)
        ]
    for mount in (canaries.MARK, f"acme/namespaces/{canaries.MARK}"):
        requests += [(party.fetch, "POST", f"/v1/tenants/{mount}/users", {}) for party in (operator, tenant)]
    # Reading the trail is cheap while it is short, and deletions would spoil what follows.
    for send, method, url, body in sorted(requests, key=lambda each: {"GET": 0, "DELETE": 2}.get(each[1], 1)):
        for secret in secrets:
            target, content = canaries.filled(url, body, secret)
            answer = send(method, target, content)
            if answer.status == 409 and f'"name": "{SHARED}' in json.dumps(content, default=repr):
                answer = send(method, target, content | {"name": fresh()})
            statuses[answer.status] += 1
            if answer.status < 300:
                break
    return statuses


def name_things(party, secret):
    """Topics, groups, users and the rest, with the secret as their name wherever it is a legal one."""
    aim = Aim("own", secret, Ids())
    for key in (K.CREATE_TOPICS, K.PRODUCE, K.INIT_PRODUCER_ID, K.ALTER_CLIENT_QUOTAS, K.CREATE_ACLS):
        party.ask(
            key, replace(aim, transactional=key is K.INIT_PRODUCER_ID), 12 if key is K.PRODUCE else None
        )
    party.fetch("POST", "/v1/topics", {"name": secret})  # The refusal goes into the log.
    topic = party.client.create_topic()
    party.client.produced(topic, b"a")
    assert party.client.commit(secret, topic, 0) == 0
    for key in ("POST /v1/users", "POST /v1/roles", "POST /v1/tokens", "POST /v1/sources/{name}/reports"):
        party.visit(key, aim)


@pytest.mark.timeout(900)  # It sends thousands of requests, one after another.
def test_secrets_typed_in_the_wrong_field_reach_no_audit_trail_log_or_bundle(broker, acme, issuer_url):
    made, web = new_token(broker), web_of(broker)
    cookie = Visitor(web).cookie["Cookie"].partition("=")[2]
    # These have no prefix, so a cut, a split or a change of case makes them unrecognisable. The first has
    # what parsers split at, and the second is a legal name of nearly everything.
    fragile = ["q7Zk+Vw3Rt9/Lm2Xc8Hb5Nd1Gf6Js4Py0Ua7Ei3Ko9A=", generate_password(random.Random(1).randbytes)]
    secrets = [*fragile, made["token"], new_invitation(broker, "invited"), jwt("a", 2**40), cookie]
    make_tenant(broker, "spare")
    for name in (*secrets[3:], *PASSWORDS, f"{PASSWORDS[0]}@acme/prod"):
        fail_to_log_in(broker, name)
    with (
        closing(Party(broker, "", broker.admin, "own", issuer_url)) as operator,
        closing(Party(broker, "acme/prod", acme.account(), "own", issuer_url)) as tenant,
    ):
        tenant.furnish(SHARED)
        operator.client.create_topic(SHARED)
        for secret in secrets[:3]:
            try_logins(broker, secret)
        for secret in secrets:
            name_things(operator, secret)
            name_things(tenant, secret)
        metrics = [operator.fetch("GET", "/metrics"), tenant.fetch("GET", "/v1/tenants/acme/metrics")]
        kept = {"metrics": "".join(each.text.decode() for each in metrics), **bundle_of(broker)[0]}
        statuses = try_routes(broker, operator, tenant, fragile)
        assert statuses[200] > 200 and statuses[201] > 30 and not {429, 500} & statuses.keys(), statuses
        kept["later metrics"] = operator.fetch("GET", "/metrics").text.decode()
    web.get("/v1/audit/head")  # It answers once the lines are stored.
    kept |= {"trail": log_of(broker).read_text(), "log": broker.logged()}
    kept["tenant"] = b"\n".join(line for lines in own_lines(acme).values() for line in lines).decode()
    kept |= {f"later {name}": text for name, text in bundle_of(broker)[0].items()}
    hidden = [*fragile, made["token"][20:], secrets[3][4:], secrets[4][-40:], cookie[4:], *PASSWORDS]
    pieces = {each[at : at + 8].lower() for each in hidden for at in range(0, len(each) - 7, 4)}
    leaks = [
        f"{name}: {line}"
        for name, text in kept.items()
        for piece in filter(text.lower().__contains__, pieces)
        for line in text.splitlines()
        if piece in line.lower()
    ]
    assert not leaks, "\n".join(sorted(set(leaks))[:10])
    for name in ("metrics", "node-1/metrics.txt", "trail", "tenant", "log"):
        assert f"rvn_{made['info']['id']}[hidden]" in kept[name], name


def test_only_an_administrator_searches_the_audit_trail_by_a_typed_login_name(broker, acme):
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


def test_api_token_can_be_revoked_by_giving_the_token_itself(broker):
    first, second, third = (new_token(broker)["token"] for _ in range(3))
    for code in (0, 13):
        done = rivven_as(broker, broker.admin, "auth", "token", "revoke", first, "--yes")
        assert done.returncode == code
        assert first[4:20] in done.stdout + done.stderr and first[20:28] not in done.stdout + done.stderr
    assert web_of(broker).ask("DELETE", f"/v1/tokens/{second}").json["state"] == "revoked"
    assert web_of(broker).with_token(third).get("/v1/whoami").status == 200
    with admin_of(broker) as admin:
        assert admin.revoke_token(third) == []
    for token in (first, second, third):
        assert web_of(broker).with_token(token).get("/v1/whoami").status == 401


def test_doctor_command_reports_valid_tokens_found_in_old_audit_lines(broker, acme):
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
    append_unredacted(broker, texts)
    broker.start()
    live = [f"API token {each['info']['id']}" for each in (cut, shorter, scram)]
    live += ["the invitation of tenant late", "the unexpired JWT of new"]
    assert sorted(doctor(broker.admin)) == sorted(("warning", each) for each in live)
