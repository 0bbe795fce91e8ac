"""Where rights end for a narrowed token, a delegate of an identity provider and a slow request."""

import json
import ssl
from http.client import HTTPSConnection
from types import SimpleNamespace
from urllib.parse import quote, urlsplit

import pytest

from rivven.errors import ErrorCode as E
from rivven_client.admin.http import path
from rivven_client.admin.security import Rule
from tests.conformance.web import web_of
from tests.features.tenants.exchanging import EXTRA, SETTINGS, exchanged, http, issuer_body, login
from tests.shipped.broker import ShippedBroker
from tests.shipped.issuer import ScriptedIssuer
from tests.shipped.tenants import api_of, make_tenant
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

ACME, TRAIL = "/v1/tenants/acme", "__rivven_audit"


@pytest.fixture(scope="module")
def w(tmp_path_factory):
    broker = ShippedBroker(tmp_path_factory.mktemp("broker"), settings=SETTINGS, extra=EXTRA)
    with broker.unharmed(), ScriptedIssuer(broker.pki) as issuer:
        roles = {"ops": "admin", "leads": "lead", "temps": "temp"}
        body = issuer_body(issuer, groups_claim="groups", group_roles=roles)
        acme = make_tenant(broker, "acme", idp_issuers=[body])
        yield SimpleNamespace(broker=broker, issuer=issuer, acme=acme)


def policy(role, action, topic):
    return {"subject": f"role:{role}", "action": action, "object": f"stream:acme/prod/{topic}"}


def test_token_to_manage_one_namespace_cannot_read_the_tenants_audit_trail(w):
    def reading(token):
        with login(w.broker, token, "acme/default") as client:
            return client.fetch(TRAIL, 0).error_code

    olga = w.issuer.token("olga", groups=["ops"])
    whole = exchanged(w.broker, olga, requested=["tenant.manage"], resources=["tenant:acme"])
    until(lambda: reading(whole) == E.NONE)
    for requested in ["ns.manage"], None:
        narrow = exchanged(w.broker, olga, requested=requested, resources=["namespace:acme/default"])
        assert reading(narrow) == E.TOPIC_AUTHORIZATION_FAILED


def test_delegated_admin_can_grant_only_what_its_identity_provider_roles_allow(w):
    def gives(user, groups, topic):
        token, body = w.issuer.token(user, groups=groups), policy(f"for-{user}", "stream.subscribe", topic)
        return http(w.broker, "POST", f"{ACME}/rbac/policies", token, json=body).status_code

    api = w.acme.api()
    for action in "stream.subscribe", "rbac.policy.manage":
        api.post(f"{ACME}/rbac/policies", policy("lead", action, "ship-*"))
    api.post(f"{ACME}/rbac/groupings", {"role": "role:lead", "user": "user:tim"})
    with w.acme.admin() as admin:
        admin.add_rules(Rule("Role:temp", "*", "topic", "ship-pay", "literal", "read", "deny"))

    assert (gives("tim", ["temps"], "ship-eu"), gives("tim", ["temps"], "ship-pay")) == (204, 403)
    assert (gives("lea", ["leads"], "ship-eu"), gives("lea", ["leads"], "other")) == (204, 403)


def test_request_whose_body_arrives_after_tenant_suspension_changes_nothing(w):
    zeta = make_tenant(w.broker, "zeta")
    web, body = web_of(w.broker).as_user(zeta.account()), json.dumps({"name": "late"}).encode()
    place = urlsplit(web.url)
    slow = HTTPSConnection(place.hostname, place.port, context=ssl.create_default_context(cafile=web.ca))
    headers = {"Authorization": web.authorization, "Content-Type": "application/json"}
    try:
        slow.request(
            "POST", "/v1/users", None, headers | {"Content-Length": len(body), "Expect": "100-continue"}
        )
        assert b" 100 " in slow.sock.recv(1000), "it has been admitted"
        api_of(w.broker).post(path("tenants", "zeta", "suspend"), {})
        slow.send(body)
        assert slow.getresponse().status == 401
    finally:
        slow.close()
    api_of(w.broker).post(path("tenants", "zeta", "resume"), {})
    assert web.get("/v1/users/late").status == 404


def test_bodyless_request_needs_a_content_type_only_if_an_html_form_could_send_it(w):
    olga, account = w.issuer.token("olga", groups=["ops"]), w.acme.account()
    basic = account.user, account.password
    assert http(w.broker, "POST", f"{ACME}/token/exchange", olga).status_code == 200
    assert http(w.broker, "POST", f"{ACME}/token/exchange", olga, content=b"{}").status_code == 415
    assert http(w.broker, "POST", f"{ACME}/rotate-key", auth=basic).status_code == 415
    bob = make_tenant(w.broker, "beta", idp_issuers=[issuer_body(w.issuer)]).account()
    issuer = f"/v1/tenants/beta/idp-issuers/{quote(w.issuer.url, safe='')}"
    assert http(w.broker, "DELETE", issuer, auth=(bob.user, bob.password)).status_code == 204
    assert http(w.broker, "DELETE", "/v1/users/nobody", auth=basic).status_code == 415


def test_operator_denied_on_a_tenant_route_is_advised_to_log_in_as_a_tenant_user(w):
    for tenant in "acme", "unknown":
        answer = web_of(w.broker).get(f"/v1/tenants/{tenant}/rbac/policies")
        assert answer.status == 403 and b"log in as USER@TENANT/NAMESPACE" in answer.text
