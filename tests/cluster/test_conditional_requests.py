"""`ETag` and `If-Match` on every route that takes them, with the standard library's client at two nodes."""

import re
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from urllib.parse import quote

import pytest

from rivven.http.admin.conditional_requests import RESOURCES
from rivven_client.admin.bridges import source_properties
from tests.conformance.web import web_of
from tests.features.bridges.sites import PATIENT
from tests.features.transforms.modules import import_module
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.connection import Account
from tests.shipped.issuer import ScriptedIssuer
from tests.shipped.tenants import admin_of, make_tenant

pytestmark = [pytest.mark.slow, pytest.mark.cluster, pytest.mark.timeout(600)]

EXTRA = {"tenants": {"issuer_networks": ["127.0.0.1/32"]}, "auth": {"scram": {"iterations": 4096}}}
CHANGES = {key for key in RESOURCES if key[0] != "GET"}

PATIENT_PRECONDITIONS = """
from rivven.http.admin import conditional_requests
assert conditional_requests.CATCH_UP_SECONDS < 60
conditional_requests.CATCH_UP_SECONDS = 60
"""


def sending(web, **headers):
    return replace(web, headers={name.replace("_", "-"): value for name, value in headers.items()})


def role(number):
    return {"permissions": [{"resource": f"topic:t{number}", "actions": ["consume"]}]}


def rules(number):
    config = {"fields": [f"field{number}"]}
    return {"rules": [{"name": "m", "topics": ["t"], "type": "MaskField", "config": config}], "lift": ["*"]}


class Editors:
    """Two people with one login, each at a node of their own. `tried` has the routes that they have used."""

    def __init__(self, cluster, tried, account=None):
        self._cluster, self._tried = cluster, tried
        self.webs = [web_of(cluster[node]).as_user(account or cluster[node].admin) for node in (1, 2)]

    def tag(self, path, key=""):
        """The tag on which both nodes agree, from the header or from a list."""

        def tag_at(web):
            answer = web.get(path)
            return answer.json.get("etags", {}).get(key) if key else answer.headers.get("etag")

        def agreed():
            first, second = map(tag_at, self.webs)
            return first if first == second else None

        return self._cluster.until(agreed, f"the tag of {path}")

    def only_one_passes(self, method, path, bodies, **headers):
        """Both send a change at once."""
        with ThreadPoolExecutor(2) as threads:
            asked = [
                threads.submit(sending(web, **headers).ask, method, path, body)
                for web, body in zip(self.webs, bodies, strict=True)
            ]
        passed, refused = sorted((each.result() for each in asked), key=lambda answer: answer.status)
        assert passed.status < 300 and refused.status >= 400, (path, passed.text, refused.text)
        self._tried.update(
            (method, route)
            for of, route in CHANGES
            if of == method and re.fullmatch(re.sub(r"\{\w+\}", "[^/]+", route), path)
        )
        return refused

    def refused(self, method, path, body=None, **headers):
        for web in self.webs:
            answer = sending(web, **headers).ask(method, path, body)
            assert (answer.status, answer.json["code"]) == (412, "PRECONDITION_FAILED"), (path, answer.text)

    def create(self, method, path, body):
        self.only_one_passes(method, path, [body, body], If_None_Match="*")
        self.refused(method, path, body, If_None_Match="*")

    def edit(self, method, path, bodies, *shown_by):
        read = self.tag(*shown_by or [path])
        assert self.only_one_passes(method, path, bodies, If_Match=read).status == 412, path
        written = self.tag(*shown_by or [path])
        assert written != read
        for body in bodies:
            self.refused(method, path, body, If_Match=read)
        assert self.tag(*shown_by or [path]) == written

    def delete(self, path, *shown_by):
        self.refused("DELETE", path, If_Match='"stale"')
        read = self.tag(*shown_by or [path])
        answer = sending(self.webs[1], If_Match=f'"stale", {read}').ask("DELETE", path)
        assert answer.status == 204, answer.text
        self._tried.update(
            key for key in CHANGES if key[0] == "DELETE" and key[1].split("/")[2] == path.split("/")[2]
        )


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    nodes = ShippedCluster(tmp_path_factory.mktemp("cluster"), 2, extra=EXTRA)
    for node in (1, 2):
        nodes.patch(node, PATIENT + PATIENT_PRECONDITIONS)
    with nodes as started:
        yield started


def edit_what_each_namespace_has(editors):
    editors.create("POST", "/v1/roles", {"name": "analysts", **role(0)})
    editors.edit("PUT", "/v1/roles/analysts", [role(1), role(2)])
    assert editors.tag("/v1/roles", "analysts") == editors.tag("/v1/roles/analysts")

    quotas = [{"entity": {"user": None}, "values": {"request_percentage": 900 + each}} for each in range(3)]
    editors.create("POST", "/v1/quotas", quotas[0])
    editors.edit("POST", "/v1/quotas", quotas[1:], "/v1/quotas", "user=<default>")
    editors.refused("POST", "/dry-run/v1/quotas", quotas[0], If_Match='"stale"')

    editors.edit("PUT", "/v1/rules", [rules(1), rules(2)])
    editors.edit("PATCH", "/v1/rules", [rules(3), rules(4)])
    editors.edit("POST", "/v1/rules/rollback", [{"revision": 1, "lift": ["*"]}] * 2, "/v1/rules")
    editors.refused("PUT", "/v1/rules", rules(5) | {"dry_run": True}, If_Match='"stale"')
    assert "etag" not in editors.webs[0].get("/v1/rules?revision=1").headers


def edit_a_transform(cluster, editors):
    with admin_of(cluster[1]) as admin:
        import_module(admin, b"\0asm\1\0\0\0", "copy")
    for name in ("in", "out"):
        cluster.create_topic(name=name)
    bodies = [{"input": "in", "outputs": ["out"], "fuel": 1_000_000 + each} for each in range(3)]
    editors.create("PUT", "/v1/transforms/copy", bodies[0])
    editors.edit("PUT", "/v1/transforms/copy", bodies[1:], "/v1/transforms", "copy")
    editors.delete("/v1/transforms/copy", "/v1/transforms", "copy")


def edit_a_bridge(editors, directory):
    with ShippedBroker(directory) as source:
        made = web_of(source).post("/v1/bridge-consents", {"name": "west", "topics": ["*"]}).json
        account = Account(f"rivven-token:{made['token_id']}", made["kafka_password"])
        login = source.connection("sasl_ssl", account).with_mechanism("SCRAM-SHA-256")
        properties = source_properties(login.librdkafka_file(directory / "west.properties"))
        editors.create("POST", "/v1/bridges", {"name": "west", "properties": properties, "topics": ["a*"]})
        shown_by = "/v1/bridges/west?ask_source=false"
        editors.edit("PATCH", "/v1/bridges/west", [{"topics": ["b*"]}, {"topics": ["c*"]}], shown_by)
        editors.delete("/v1/bridges/west", "/v1/bridges", "west")


def test_of_two_changes_from_one_state_only_one_is_made_on_every_route(cluster, tmp_path):
    tried = set()
    operators = Editors(cluster, tried)
    edit_what_each_namespace_has(operators)
    edit_a_transform(cluster, operators)
    edit_a_bridge(operators, tmp_path / "source")

    quotas = [{"quotas": {"topics": 5}}, {"quotas": {"topics": 6}}]
    operators.create("POST", "/v1/tenants", {"name": "zeta", "invite": True})
    operators.edit("PATCH", "/v1/tenants/zeta", quotas)
    operators.create("POST", "/v1/tenants/zeta/namespaces", {"name": "dev"})
    operators.edit("PATCH", "/v1/tenants/zeta/namespaces/dev", quotas)
    assert operators.tag("/v1/namespaces", "zeta/dev") == operators.tag("/v1/tenants/zeta/namespaces/dev")

    inside = Editors(cluster, tried, make_tenant(cluster[1], "acme").account())
    # Both nodes then know the login. Trying it until they do would count as failed logins.
    operators.tag("/v1/tenants/acme/namespaces/prod")
    edit_what_each_namespace_has(inside)
    inside.refused("PUT", "/v1/roles/analysts", role(3), If_Match=operators.tag("/v1/roles/analysts"))
    inside.delete("/v1/roles/analysts")
    with ScriptedIssuer(cluster[1].pki) as issuer:
        path = "/v1/tenants/acme/idp-issuers"
        bodies = [{"issuer": issuer.url, "audiences": [name]} for name in "abc"]
        inside.create("POST", path, bodies[0])
        inside.edit("POST", path, bodies[1:], path, issuer.url)
        inside.delete(f"{path}/{quote(issuer.url, safe='')}", path, issuer.url)
    assert tried == CHANGES


def test_precondition_is_never_ignored_and_tells_a_stranger_nothing(cluster):
    web = web_of(cluster[1])
    assert web.post("/v1/roles", {"name": "plain", **role(0)}).status == 200
    read = web.get("/v1/roles/plain").headers["etag"]
    for wrong, status in (("", 400), (read.strip('"'), 400), (f"W/{read}", 412)):
        assert sending(web, If_Match=wrong).ask("PUT", "/v1/roles/plain", role(1)).status == status
    assert sending(web, If_Match="*").post("/v1/users", {"name": "unmade"}).status == 400
    assert web.get("/v1/users/unmade").status == 404
    with cluster.client(1) as client:
        stranger = sending(web.as_user(client.create_user()), If_Match='"stale"')
    assert stranger.ask("PUT", "/v1/roles/plain", role(1)).status == 403
    assert stranger.ask("PUT", "/v1/transforms/none", {"input": "a", "outputs": ["b"]}).status == 403
    assert web.get("/v1/roles/plain").headers["etag"] == read
    assert web.ask("PUT", "/v1/roles/plain", role(1)).status == 200
