"""What the tests of token exchange share: a broker that may fetch keys from 127.0.0.1, and raw requests."""

import base64
import json

import httpx

from rivven.protocol.api import ApiKey
from rivven.protocol.messages import SaslHandshakeRequest
from rivven_client.admin.http import path
from tests.conformance.client import Client
from tests.conformance.wire import Refused
from tests.shipped.issuer import AUDIENCE
from tests.shipped.pki import https_context

LISTENER = {
    "name": "sasl_ssl",
    "bind": "127.0.0.1:0",
    "protocol": "sasl_ssl",
    "sasl": ["OAUTHBEARER", "SCRAM-SHA-256"],
}
EXTRA = {"listeners": [LISTENER], "tenants": {"issuer_networks": ["127.0.0.1/32"]}}
SETTINGS = {"connection.failed.authentication.delay.ms": 0}


def issuer_body(issuer, /, **keys):
    return {"issuer": issuer.url, "audiences": [AUDIENCE], "ca_pem": issuer.pki.ca.read_text(), **keys}


def http(broker, method, route, token=None, **options):
    headers = options.pop("headers", {}) | ({"Authorization": f"Bearer {token}"} if token else {})
    trusting = https_context(broker.pki.ca)
    with httpx.Client(base_url=broker.admin_url(), verify=trusting, trust_env=False, timeout=60) as client:
        return client.request(method, route, headers=headers, **options)


def exchange(broker, token, tenant="acme", **body):
    return http(broker, "POST", f"/v1/tenants/{tenant}/token/exchange", token, json=body)


def exchanged(broker, token, tenant="acme", **body):
    answer = exchange(broker, token, tenant, **{"resources": [f"namespace:{tenant}/prod"]} | body)
    assert answer.status_code == 200, answer.text
    return answer.json()["felix_token"]


def form(broker, tenant="acme", auth=None, **fields):
    return http(broker, "POST", f"/v1/tenants/{tenant}/token", data=fields, auth=auth)


def key_set(broker, tenant="acme"):
    return http(broker, "GET", f"/v1/tenants/{tenant}/.well-known/jwks.json").json()["keys"]


def part(token, number=1):
    """The header (0) or the claims of a JWT, unverified."""
    return json.loads(base64.urlsafe_b64decode(token.split(".")[number] + "=="))


def login(broker, token, namespace=None, connection=None):
    """A client that has logged in by OAUTHBEARER, or None if the token is refused."""
    client = Client(connection or broker.connection(), login=False)
    client.call(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism="OAUTHBEARER"))
    extension = f"namespace={namespace}\x01" if namespace else ""
    try:
        if not client.token(f"n,,\x01auth=Bearer {token}\x01{extension}\x01".encode()):
            return client
    except Refused:
        pass
    client.close()
    return None


def accepted(broker, token, namespace=None):
    client = login(broker, token, namespace)
    if client is not None:
        client.close()
    return client is not None


def give(api, role, member, *permissions):
    """A role with (resource, action) pairs in the realm of `api`, and one member."""
    entries = [{"resource": resource, "actions": [action]} for resource, action in permissions]
    api.post(path("roles"), {"name": role, "permissions": entries})
    api.post(path("roles", role, "members"), {"members": [member]})
