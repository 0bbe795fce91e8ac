"""The Admin API and the console behind HAProxy and nginx, as the manual sets them up.

The proxies connect from 127.0.0.1, and clients from other loopback addresses.
"""

from __future__ import annotations

import http.client
import json
import socket
from contextlib import closing
from dataclasses import replace

import pytest

from rivven_cli.exits import Exit, from_client_failure
from rivven_client.admin.discovery import find_admin_url
from rivven_client.admin.http import AdminApi
from rivven_client.failures import ClientFailed
from rivven_client.profile import Profile
from tests.cli.in_process import run_command
from tests.conformance.web import Answer, web_of
from tests.console.code_provider import CLIENT, CodeProvider
from tests.console.http_proxies import admin_section, documented_proxy
from tests.console.pages import Console
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.browser import CHROMIUM
from tests.shipped.cluster import ShippedCluster
from tests.shipped.pki import https_context
from tests.shipped.ports import free_port

pytestmark = pytest.mark.slow

ALLOWED, ALSO_ALLOWED, OUTSIDER = "127.0.1.2", "127.0.1.3", "127.0.2.2"
PROXY_HEADERS = {
    "version-1": b"PROXY TCP4 192.0.2.7 192.0.2.1 5000 443\r\n",
    "version-2": b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c" + bytes(12),
}


def behind_proxy(directory):
    broker = ShippedBroker(directory, settings={"connection.failed.authentication.delay.ms": 0})
    broker.admin_port, broker.proxy_port = free_port(), free_port()
    broker.origin = f"https://localhost:{broker.proxy_port}"
    broker.section = admin_section(broker.admin_port, broker.proxy_port)
    return broker


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    broker = behind_proxy(tmp_path_factory.mktemp("proxied"))
    broker.registry_port = free_port()
    broker.change(
        admin=broker.section | {"allowed_cidrs": ["127.0.1.0/24"]},
        schema_registry={"bind": f"127.0.0.1:{broker.registry_port}"},
    )
    with broker.unharmed():
        yield broker


@pytest.fixture(params=["haproxy", "nginx"])
def proxy(request, broker, tmp_path):
    with documented_proxy(request.param, tmp_path, broker.pki, broker.admin_port, broker.proxy_port):
        yield request.param


def exchange(connection, method, path, headers):
    connection.request(method, path, headers={"Content-Type": "application/json"} | headers)
    answer = connection.getresponse()
    return Answer(answer.status, {name.lower(): value for name, value in answer.getheaders()}, answer.read())


def through_proxy(broker, source, path, headers, method="GET"):
    connection = http.client.HTTPSConnection(
        "127.0.0.1",
        broker.proxy_port,
        timeout=60,
        source_address=(source, 0),
        context=https_context(broker.pki.ca),
    )
    with closing(connection):
        return exchange(connection, method, f"/rivven{path}", headers)


def direct(port, source="127.0.0.1"):
    return closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60, source_address=(source, 0)))


def login(broker):
    return {"Authorization": web_of(broker).authorization}


def logins_from(address, result="success"):
    wanted = ("login", address, result)
    return lambda event: (event["action"], event.get("client_ip"), event["result"]) == wanted


def command(broker, admin_url, *words):
    settings = broker.connection().librdkafka_file(broker.directory / "client.properties")
    where = ["--command-config", str(settings), "--admin-url", admin_url, "--timeout", "60"]
    return run_command([*where, *words]).out


def discovered_at(broker):
    return find_admin_url(Profile("test", broker.connection().librdkafka()), 60)


def test_audit_trail_names_the_client_whatever_headers_it_sends(broker, proxy):
    client = {"haproxy": "127.0.1.10", "nginx": "127.0.1.11"}[proxy]
    forged = {"X-Forwarded-For": "127.0.1.99", "Forwarded": "for=127.0.1.99", "X-Real-IP": "127.0.1.99"}
    assert through_proxy(broker, client, "/v1/whoami", login(broker) | forged).status == 200
    assert through_proxy(broker, client, "/v1/whoami", {"Authorization": "Bearer wrong"}).status == 401
    trail.wait_for(broker, logins_from(client))
    trail.wait_for(broker, logins_from(client, "failure"))
    assert "127.0.1.99" not in trail.log_of(broker).read_text()


def test_client_outside_the_allowed_networks_is_refused_despite_forged_headers(broker, proxy):
    forged = {"X-Forwarded-For": ALLOWED, "Forwarded": f"for={ALLOWED}"}
    for path in ("/v1/whoami", "/console/", "/registry/subjects", "/readyz"):
        assert through_proxy(broker, ALLOWED, path, login(broker)).status == 200
        assert through_proxy(broker, OUTSIDER, path, login(broker) | forged).status == 403


def test_console_session_under_a_sub_path_is_secure_and_bound_to_its_client(broker, proxy):
    assert through_proxy(broker, ALLOWED, "/console", {}).headers["location"] == "./console/"
    own_page = login(broker) | {"Origin": broker.origin}
    begun = through_proxy(broker, ALLOWED, "/console/session", own_page, "POST")
    cookie, *attributes = begun.headers["set-cookie"].split("; ")
    assert cookie.startswith("__Secure-")
    assert attributes == ["Path=/rivven/console", "HttpOnly", "SameSite=Strict", "Secure"]
    session = {"Cookie": cookie, "X-CSRF-Token": begun.json["csrf_token"]}
    assert through_proxy(broker, ALLOWED, "/console/api/me", session).status == 200
    assert through_proxy(broker, ALSO_ALLOWED, "/console/api/me", session).status == 401
    for origin in ("https://other.example", broker.origin.replace("https", "http"), "null"):
        foreign = login(broker) | {"Origin": origin, "X-Forwarded-Host": "other.example"}
        assert through_proxy(broker, ALLOWED, "/console/session", foreign, "POST").status == 403


def test_clients_on_one_proxy_connection_are_each_checked_and_audited(broker):
    with direct(broker.admin_port) as connection:

        def status(client, headers):
            return exchange(connection, "GET", "/v1/whoami", headers | {"X-Forwarded-For": client}).status

        assert status("127.0.1.20", login(broker)) == 200
        first_socket = connection.sock
        assert status(OUTSIDER, login(broker)) == 403
        assert status("127.0.1.21", {}) == 401
        assert status("unknown", login(broker)) == 400
        assert status("127.0.1.22", login(broker) | {"X-Forwarded-Proto": "http"}) == 400
        assert status("127.0.1.23", login(broker)) == 200
        assert connection.sock is first_socket
    trail.wait_for(broker, logins_from("127.0.1.20"))
    trail.wait_for(broker, logins_from("127.0.1.23"))


def test_proxy_outside_the_allowed_networks_gets_only_probes_for_itself(broker):
    with direct(broker.admin_port) as connection:
        assert exchange(connection, "GET", "/readyz", {}).status == 200
        assert exchange(connection, "GET", "/v1/whoami", login(broker)).status == 403


def test_ports_without_tls_refuse_every_peer_but_the_proxy(broker):
    headers = login(broker) | {"X-Forwarded-For": ALLOWED}
    for port, path in ((broker.admin_port, "/v1/whoami"), (broker.registry_port, "/subjects")):
        with direct(port) as connection:
            assert exchange(connection, "GET", path, headers).status == 200
        with direct(port, ALLOWED) as connection, pytest.raises(ConnectionError):
            exchange(connection, "GET", path, headers)
    broker.logs("not among admin.trusted_proxies")


@pytest.mark.parametrize("header", PROXY_HEADERS.values(), ids=PROXY_HEADERS)
def test_proxy_protocol_header_on_an_http_port_is_logged_as_that(broker, header):
    text = "unexpected PROXY protocol header on an HTTP port"
    for port in (broker.admin_port, broker.metrics_address()[1]):
        before = broker.logged().count(text)
        with socket.create_connection(("127.0.0.1", port), 60) as connection:
            connection.sendall(header + b"GET /readyz HTTP/1.0\r\n\r\n")
            broker.until(lambda before=before: broker.logged().count(text) > before)


def test_command_discovers_and_uses_the_public_url_when_the_proxy_strips_the_sub_path(tmp_path):
    broker = behind_proxy(tmp_path / "broker")
    broker.change(admin=broker.section)
    stripping = {"http://rivven_admin;": "http://rivven_admin/;"}
    with (
        broker.unharmed(),
        documented_proxy("nginx", tmp_path, broker.pki, broker.admin_port, broker.proxy_port, stripping),
    ):
        public_url = f"{broker.origin}/rivven"
        assert discovered_at(broker) == public_url
        for url in (public_url, f"{public_url}/", f"{public_url}/console/"):
            assert "admin" in command(broker, url, "whoami")


def test_wrong_sub_path_names_its_cure_and_an_unknown_route_keeps_the_right_one(broker, tmp_path):
    def api(path):
        return AdminApi(Profile("test", broker.connection().librdkafka(), admin_url=broker.origin + path), 60)

    # The proxy's own address is no allowed network, so it forwards a client that is.
    changes = {
        "$proxy_add_x_forwarded_for": ALLOWED,
        "location /rivven/": "location / { return 404; }\nlocation /rivven/",
    }
    with documented_proxy("nginx", tmp_path, broker.pki, broker.admin_port, broker.proxy_port, changes):
        with pytest.raises(ClientFailed, match=r"remove the path from admin\.url"):
            api("/other").get("/v1/whoami")
        right = api("/rivven")
        with pytest.raises(ClientFailed, match="there is no such page"):
            right.get("/v1/nothing")
        assert right.url.endswith("/rivven")


def failed_command(broker, admin_url, code):
    settings = broker.connection().librdkafka_file(broker.directory / "client.properties")
    where = ["--command-config", str(settings), "--admin-url", admin_url, "--timeout", "60"]
    return run_command([*where, "session", "list"], code).err


def test_hints_behind_a_proxy_name_the_sub_path_and_the_network(broker, tmp_path):
    changes = {"location /rivven/": "location / { return 404; }\nlocation /rivven/"}
    with documented_proxy("nginx", tmp_path, broker.pki, broker.admin_port, broker.proxy_port, changes):
        for url in (broker.origin, f"{broker.origin}/rivvn"):
            said = failed_command(broker, url, Exit.NOT_FOUND)
            assert f"{url}: status 404" in said
            assert "hint: check the address and the path in admin.url" in said
        said = failed_command(broker, f"{broker.origin}/rivven", Exit.DENIED)
        assert "hint: connect from an allowed network" in said


def test_https_to_a_port_whose_tls_ends_at_a_proxy_is_told_to_use_the_proxy(broker):
    profile = Profile(
        "test", broker.connection().librdkafka(), admin_url=f"https://localhost:{broker.admin_port}"
    )
    with pytest.raises(ClientFailed) as failed:
        AdminApi(profile, 60).get("/v1/whoami")
    assert "use the proxy's URL" in from_client_failure(failed.value).hint


def test_port_that_names_no_proxy_warns_and_its_broker_passes_the_probes(tmp_path, monkeypatch):
    broker = behind_proxy(tmp_path / "broker")
    monkeypatch.setenv(
        "RIVVEN_HEALTH_FILE", str(broker.directory / "ready.json")
    )  # Both hold the ready line.
    section = {"bind": broker.section["bind"], "trusted_proxies": ["127.0.0.2"], "tls_ends_at_proxy": True}
    broker.change(admin=section)
    assert "set admin.public_url" in run_command(["config", "check", str(broker.config_path)]).err
    with broker.unharmed():
        assert broker.logs("set admin.public_url")
        assert "The broker is up" in run_command(["server", "health"]).out
        with direct(broker.metrics_address()[1]) as connection:
            assert exchange(connection, "GET", "/readyz", {}).status == 200
        with direct(broker.admin_port, "127.0.0.2") as connection:
            assert exchange(connection, "GET", "/syncedz", {}).status == 200


def test_cookie_follows_the_sub_path_of_the_page_without_any_setting(tmp_path):
    with ShippedBroker(tmp_path).unharmed() as broker:
        for page, path in (("/a/b/console/?sso", "/a/b/console"), ("/a;Domain=b/console/", "/console")):
            web = replace(web_of(broker), headers={"Referer": broker.admin_url() + page})
            assert web.post("/console/session", None).headers["set-cookie"].split("; ")[1] == f"Path={path}"


@pytest.mark.nightly
@pytest.mark.cluster
def test_audit_report_reaches_every_node_at_its_advertised_url(tmp_path):
    proxy_port, ports = free_port(), {1: free_port(), 2: free_port()}
    origin = f"https://localhost:{proxy_port}"

    def section(node_id):
        advertised = {"advertised_url": origin + "/nodes/{node}"}
        return {"admin": admin_section(ports[node_id], proxy_port) | advertised}

    routes = "".join(
        f"location /nodes/{node_id}/ {{ proxy_pass http://127.0.0.1:{port}; }}\n"
        for node_id, port in ports.items()
    )
    cluster = ShippedCluster(tmp_path / "cluster", 2, extra=section)
    changes = {"location /rivven/": routes + "location /rivven/"}
    with documented_proxy("nginx", tmp_path, cluster[1].pki, ports[1], proxy_port, changes):
        try:
            cluster.start()
            both = f"{origin}/rivven,{origin}/nodes/2"
            cluster[1].until(lambda: discovered_at(cluster[1]) == both)
            report = json.loads(command(cluster[1], f"{origin}/rivven", "audit", "report", "--json"))
        finally:
            for node_id in cluster.running:
                cluster[node_id].kill()
    verdicts = {each["trail"]: each["verdict"] for each in report["trails"]}
    assert verdicts == {"node 1": "intact", "node 2": "intact"}


@pytest.mark.nightly
@pytest.mark.interop
@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")
@pytest.mark.parametrize("name", ["haproxy", "nginx"])
def test_browser_logs_in_by_sso_and_by_password_under_a_sub_path(name, tmp_path):
    broker = behind_proxy(tmp_path / "broker")
    address = f"{broker.origin}/rivven/console/"
    with CodeProvider(broker.pki, address, secret=None) as provider:
        issuer = {"issuer": provider.url, "audiences": ["rivven"], "ca_path": str(broker.pki.ca)}
        issuer |= {"prefix": "id-", "groups_claim": "groups", "group_roles": {"platform": "admin"}}
        sso = {"issuer": provider.url, "client_id": CLIENT, "redirect_url": address}
        broker.change(admin=broker.section | {"sso": sso}, auth={"oidc": {"issuers": [issuer]}})
        with (
            broker.unharmed(),
            documented_proxy(name, tmp_path, broker.pki, broker.admin_port, broker.proxy_port),
            Console(tmp_path / "chromium", broker.pki.certificate) as console,
        ):
            console.open(address.removesuffix("/"))
            console.click("Log in with single sign-on")
            console.click("Continue")
            console.sees("id-alice", "The last hour")
            assert console.run("location.href").startswith(address)
            console.click("Log out")
            console.sees("Log in with single sign-on")
            assert console.call("Network.getCookies", urls=[address])["cookies"] == []
            console.enter(user=broker.admin.user, password=broker.admin.password)
            console.click("Log in")
            console.sees("Log out", "The last hour")
            assert not console.errors


@pytest.mark.nightly
@pytest.mark.cluster
def test_node_that_a_command_cannot_reach_gets_a_hint_on_its_advertised_url(tmp_path):
    dead = f"https://localhost:{free_port()}"
    cluster = ShippedCluster(
        tmp_path, 2, extra=lambda _: {"admin": {"bind": "127.0.0.1:0", "advertised_url": dead + "/{node}"}}
    )
    try:
        cluster.start()
        cluster[1].until(lambda: f"{dead}/2" in str(web_of(cluster[1]).get("/v1/cluster").json))
        said = failed_command(cluster[1], cluster[1].admin_url(), Exit.UNREACHABLE)
    finally:
        for node_id in cluster.running:
            cluster[node_id].kill()
    assert "set that node's admin.advertised_url" in said
