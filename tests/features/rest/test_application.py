"""What every route for records shares: ports, logins, errors, pages of other sites, and bounds."""

import http.client
import json
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import replace
from urllib.parse import urlsplit

import httpx
import pytest

from rivven.features.rest.bodies import BODIES_BYTES_MAX, BODY_BYTES_MAX
from rivven.http.admin.server import CONNECTIONS_PER_PEER_MAX, REST_CONNECTIONS_PER_PEER_MAX
from rivven.identity.oidc.jwks import WAITING_PER_HOST_MAX
from tests.conformance.client import Client
from tests.conformance.web import Web, web_of
from tests.console.visitor import Visitor
from tests.features.bridges.sites import Site
from tests.features.rest.door import PAGE, Door
from tests.features.tenants.exchanging import give, issuer_body
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.client_certificates import ClientAuthority
from tests.shipped.issuer import ScriptedIssuer, SigningKey, answer_json
from tests.shipped.pki import https_context
from tests.shipped.tenants import make_tenant

pytestmark = pytest.mark.slow

FOREIGN = "https://other.example.com"


@pytest.fixture
def records(door):
    """The path of a new topic's records."""
    return f"/topics/{door.topic()}/records"


def stored(client, records):
    return [each["value"] for each in client.get(f"{records}?from=earliest").json()["records"]]


def code(answer):
    found = answer.json()
    assert list(found) == ["error_code", "message"]
    assert str(found["error_code"]).startswith(str(answer.status_code))
    return found["error_code"]


def announce(door, records, token, size, url=None):
    """Announces a body, by default to `rest.bind`. Returns the socket, and the first status: 100 to go on."""
    plain = socket.create_connection(("127.0.0.1", urlsplit(url or door.own_url).port), 60)
    sock = https_context(door.ca).wrap_socket(plain, server_hostname="localhost")
    head = f"POST {records} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n"
    sock.sendall(f"{head}Content-Length: {size}\r\nExpect: 100-continue\r\n\r\n".encode())
    return sock, int(sock.recv(4096).split()[1])


def test_each_port_stores_by_password_or_token_under_its_own_listener_name(door, web, records):
    user = door.user(("topic:*", "produce"))
    token = door.token_of(user.user)
    for url, listener in (door.url, "admin"), (door.own_url, "rest"):
        with door.client("", url) as client:
            for password in user.password, token:
                assert client.post(records, content=listener, auth=(user.user, password)).status_code == 200
        wanted = {"action": "login", "principal": f"user:{user.user}", "listener": listener}
        trail.wait_for(door.broker, lambda event, wanted=wanted: wanted.items() <= event.items())
    assert stored(web, records) == ["admin", "admin", "rest", "rest"]


def test_own_port_serves_nothing_else(door):
    with door.client(url=door.own_url) as client:
        for path in "/v1/whoami", "/metrics", "/console/", "/registry/subjects", "/rest/topics/a/records":
            assert code(client.get(path)) == 404


def test_refusals_have_confluents_format_and_store_nothing(door, web, records):
    with door.client("") as nobody, door.client(door.token_of(door.user().user)) as stranger:
        assert code(nobody.post(records, content="x")) == 40101
        assert code(stranger.post(records, content="x")) == 40301
        assert code(stranger.get(records)) == code(stranger.get("/topics/absent/records")) == 40301
    assert code(web.post("/topics/absent/records", content="x")) == 40401
    assert code(web.post("/topics/%ff/records", content="x")) == 400
    assert code(web.post(records, content="x", headers={"Content-Encoding": "gzip"})) == 415
    assert code(web.post(records, content="x", headers={"Host": "other.example.com"})) == 421
    assert code(wrong := web.put(records)) == 405 and wrong.headers["allow"] == "GET, POST"
    for query, name in ("kye=a", "kye"), ("key=a&key=b", "key"):
        assert code(wrong := web.post(f"{records}?{query}", content="x")) == 42206
        assert wrong.json()["message"].startswith(f"query.{name}:")
    assert stored(web, records) == []


def test_refusals_of_hosts_and_origins_name_the_settings_of_their_port(door, records):
    for url, setting in (door.url, "admin.names"), (door.own_url, "rest.names"):
        with door.client(url=url) as web:
            assert setting in web.get(records, headers={"Host": "other.example.com"}).text
            assert "rest.allowed_origins" in web.get(records, headers={"Origin": FOREIGN}).text


def test_metrics_name_routes_and_never_topics_or_paths(door, web, records):
    series = 'rivven_admin_request_seconds_count{route="POST /rest/topics/{topic}/records"'
    before = door.broker.metric(series, required=False)
    web.post(records, content="x")
    web.get("/unheard-of")
    assert door.broker.metric(series) == before + 1
    assert "unheard-of" not in door.broker.metrics() and records not in door.broker.metrics()


def test_jwt_of_a_tenant_needs_the_prefix_and_reaches_only_that_tenant(door, web):
    with ScriptedIssuer(door.broker.pki) as issuer:
        tenant = make_tenant(door.broker, "doorway", idp_issuers=[issuer_body(issuer)])
        give(tenant.api(), "writers", "user:ida", ("topic:*", "produce"))
        with tenant.admin() as admin:
            admin.create_topic("doorbell")
        records, prefix = "/topics/doorbell/records", "/tenants/doorway/namespaces/prod"
        for url in door.url, door.own_url:
            with door.client(issuer.token("ida"), url) as ida:
                assert ida.post(prefix + records, content="ring").status_code == 200
                assert code(ida.post(records, content="lost")) == 40101
    account = tenant.account()
    with door.client("", auth=(account.user, account.password)) as alice:
        assert stored(alice, records) == stored(alice, prefix + records) == ["ring", "ring"]
        assert code(alice.get(f"/tenants/other{records}")) == 40301
    assert code(web.get(f"{records}?from=earliest")) == 40401
    assert code(web.get(prefix + records)) == 40301


def test_jwt_gets_503_while_its_key_cannot_be_fetched_and_401_if_there_is_no_such_key(door):
    def send_no_keys(handler):
        answer_json(handler, [])
        return True

    records = "/tenants/rotating/namespaces/prod/topics/orders/records"
    with ScriptedIssuer(door.broker.pki) as issuer:
        tenant = make_tenant(door.broker, "rotating", idp_issuers=[issuer_body(issuer)])
        give(tenant.api(), "writers", "user:ida", ("topic:*", "produce"))
        Site(door.broker, tenant.account()).create("orders")
        issuer.script = send_no_keys
        issuer.keys.append(key := SigningKey(kid="rotated"))
        with door.client(issuer.token("ida", key)) as ida, ThreadPoolExecutor(24) as threads:
            for refused in threads.map(lambda _: ida.post(records), range(3 * WAITING_PER_HOST_MAX)):
                assert code(refused) == 50302 and refused.headers["retry-after"]
            issuer.script = None
            with door.client(issuer.token("ida", SigningKey(kid="invented"))) as forger:
                assert code(forger.post(records)) == 40101
            assert ida.post(records).json()["offsets"][0]["offset"] == 0


def test_listed_page_may_use_the_own_port_with_a_token_and_read_its_refusals(door, web, records):
    with door.client("", door.own_url) as page:
        page.headers.update({"Origin": PAGE, "Sec-Fetch-Site": "cross-site"})
        asked = page.options(records)
        assert asked.status_code == 204 and "authorization" in asked.headers["access-control-allow-headers"]
        basic = page.post(records, content="forged", auth=(door.broker.admin.user, door.token))
        assert code(basic) == 40101 and "Basic" not in basic.headers["www-authenticate"]
        page.headers["Authorization"] = f"Bearer {door.token}"
        done = page.post(records, content="wanted")
        large = page.post(records, content=bytes(BODY_BYTES_MAX + 1))
    assert code(large) == 41301
    for answer in asked, basic, done, large:
        assert answer.headers["access-control-allow-origin"] == PAGE
        assert "access-control-allow-credentials" not in answer.headers
    assert stored(web, records) == ["wanted"]


def test_other_pages_are_refused_whatever_login_the_browser_adds(door, web, records):
    pages = [{"Origin": FOREIGN}, {"Origin": "null"}, {"Origin": f"{PAGE}.example.org"}]
    pages += [{"Sec-Fetch-Site": "cross-site"}, {"Sec-Fetch-Site": "same-site"}]
    for url, more in (door.url, [{"Origin": PAGE}]), (door.own_url, []):
        with door.client("", url, auth=(door.broker.admin.user, door.token)) as browser:
            for headers in pages + more:
                for method in "POST", "GET":
                    answer = browser.request(method, records, headers=headers)
                    assert code(answer) == 40301 and "access-control-allow-origin" not in answer.headers
    assert Visitor(web_of(door.broker)).web.post(f"/rest{records}", {}).status == 401
    assert stored(web, records) == []


def test_no_answer_can_be_run_or_kept_by_a_browser(web, records):
    web.post(records, content="<script>alert(1)</script>", headers={"Content-Type": "text/html"})
    for path in f"{records}?from=earliest", f"{records}?<script>=1":
        headers = web.get(path, headers={"Accept": "text/html", "Sec-Fetch-Site": "none"}).headers
        assert headers["content-type"].endswith("json") and headers["cache-control"] == "no-store"
        assert headers["x-content-type-options"] == "nosniff"
        assert "default-src 'none'" in headers["content-security-policy"]


def test_body_may_have_4_mib_whether_announced_or_in_chunks(door, web):
    records = f"/topics/{door.topic(max_message_bytes=2 * BODY_BYTES_MAX)}/records"
    largest = bytes(BODY_BYTES_MAX)
    assert code(web.post(records, content=iter([largest, b"x"]))) == 41301
    assert web.post(records, content=largest).json()["offsets"][0]["offset"] == 0


def test_no_body_is_asked_of_a_caller_who_is_refused(door, records):
    stranger = door.token_of(door.user().user)
    for token, size, wanted in ("wrong", 1, 401), (stranger, 1, 403), (door.token, BODY_BYTES_MAX + 1, 413):
        sock, status = announce(door, records, token, size)
        sock.close()
        assert status == wanted


def test_bodies_of_one_user_leave_memory_for_others_and_give_it_back(door, web, records):
    token = door.token_of(door.user(("topic:*", "produce")).user)

    def status_of_one_more(sockets):
        sock, status = announce(door, records, token, BODY_BYTES_MAX)
        sockets.enter_context(sock)
        return status

    share = BODIES_BYTES_MAX * 9 // 10 // BODY_BYTES_MAX
    with ExitStack() as sockets, door.client(token) as same_user:
        statuses = [status_of_one_more(sockets) for _ in range(share + 1)]
        assert statuses == [100] * share + [429]
        in_chunks = same_user.post(records, content=iter([bytes(BODY_BYTES_MAX)]))
        assert code(in_chunks) == 42901 and in_chunks.headers["retry-after"] == "1"
        assert web.post(records, content="other").status_code == 200
    with ExitStack() as sockets:
        door.broker.until(lambda: status_of_one_more(sockets) == 100)
    assert stored(web, records) == ["other"]


def test_idle_connections_keep_no_sender_out(door, records):
    context, login = https_context(door.ca), {"Authorization": f"Bearer {door.token}"}
    for url in map(urlsplit, (door.url, door.own_url)):
        with ExitStack() as kept:
            for _ in range(CONNECTIONS_PER_PEER_MAX + 1):
                connection = http.client.HTTPSConnection("localhost", url.port, context=context, timeout=60)
                kept.enter_context(closing(connection)).request("POST", url.path + records, b"x", login)
                with connection.getresponse() as answer:
                    assert (answer.status, "offsets" in json.load(answer)) == (200, True)


WAITS_FOR_BODIES = """
from rivven.http.admin import request_checks
request_checks.BODY_SECONDS_MAX = 600
"""


@pytest.fixture
def patient_door(tmp_path):
    """On a busy machine, the first announced body would time out before the last connection is open."""
    broker = ShippedBroker(tmp_path, extra={"rest": {"bind": "127.0.0.1:0"}})
    with broker.patch(WAITS_FOR_BODIES, after_imports=True).unharmed():
        yield Door(broker)


def test_callers_who_fill_their_connections_leave_room_for_administrators(patient_door):
    door = patient_door
    records = f"/topics/{door.topic()}/records"

    def status_of_one_more(token):
        sock, status = announce(door, f"/rest{records}", token, 1, door.url)
        kept.enter_context(sock)
        return status

    tokens = [door.token_of(door.user(("topic:*", "produce")).user) for _ in range(4)]
    with ExitStack() as kept:
        admitted = 0
        for token in tokens:
            while status_of_one_more(token) == 100:
                admitted += 1
        assert admitted == REST_CONNECTIONS_PER_PEER_MAX
        assert web_of(door.broker).get("/v1/whoami").status == 200
        with door.client(url=door.own_url) as client:
            assert client.post(records, content="x").status_code == 200


def test_own_port_needs_no_admin_api_and_knows_certificates_proxies_and_policies(tmp_path):
    authority, policies = ClientAuthority(tmp_path / "clients"), tmp_path / "policies"
    policies.mkdir()
    (policies / "rest.cedar").write_text(
        '@id("devices") permit(principal, action, resource is Topic)'
        ' when { context.listener == "rest" && context.mechanism == "MTLS" };'
    )
    admin = {"enabled": False, "tls": authority.required_by(tmp_path), "trusted_proxies": ["127.0.0.2"]}
    rights = {"super_users": ["User:admin"], "authorizers": ["cedar"], "cedar": {"policy_dir": str(policies)}}
    rest = {"bind": "127.0.0.1:0", "names": ["records.example.com"], "allowed_origins": [PAGE]}
    broker = ShippedBroker(tmp_path, extra={"admin": admin, "rest": rest, "authorization": rights})
    with broker.unharmed():
        assert not broker.ready["admin"]
        Site(broker).create("readings")
        url, records = f"https://{broker.ready['rest']}", "/topics/readings/records"
        files = authority.issue("sensor")
        sensor = Web(url, broker.pki.ca).with_certificate(files)
        assert replace(sensor, headers={"Host": "records.example.com"}).post(records, 1).status == 200
        assert replace(sensor, headers={"Origin": FOREIGN}).post(records, 2).status == 403
        assert replace(sensor, headers={"Origin": PAGE}).post(records, 3).status == 401
        assert [each["value"] for each in sensor.get(f"{records}?from=earliest").json["records"]] == ["1"]

        context = https_context(broker.pki.ca)
        context.load_cert_chain(files.certificate, files.key)
        transport = httpx.HTTPTransport(verify=context, local_address="127.0.0.2")
        with httpx.Client(base_url=url, transport=transport, trust_env=False, timeout=60) as proxy:
            proxy.headers["X-Forwarded-For"] = "192.0.2.7"
            assert code(proxy.post(records, content="4")) == 40101  # The certificate is the proxy's own.
            assert proxy.post(records, auth=(broker.admin.user, broker.admin.password)).status_code == 200
        trail.wait_for(broker, lambda event: (event["client_ip"], event["listener"]) == ("192.0.2.7", "rest"))


@pytest.fixture(scope="module")
def insecure(tmp_path_factory):
    """A broker without TLS and logins, whose ports each run one request for records at a time."""
    extra = {
        "server": {},
        "authorization": {"super_users": ["User:ANONYMOUS"]},
        "rest": {"bind": "127.0.0.1:0"},
    }
    broker = ShippedBroker(tmp_path_factory.mktemp("insecure"), protocols=("plaintext",), extra=extra)
    with broker.patch("from rivven.http.admin import dispatch; dispatch.REST_REQUESTS_MAX = 1").unharmed():
        yield broker


def plain_client(address):
    return httpx.Client(base_url=f"http://{address}", trust_env=False, timeout=60)


def records_of_new_topic(broker):
    with Client(broker.connection("plaintext")) as kafka:
        return f"/topics/{kafka.create_topic()}/records"


def test_form_of_another_site_stores_nothing_on_an_insecure_broker(insecure):
    records = records_of_new_topic(insecure)
    for address in f"{insecure.ready['admin']}/rest", insecure.ready["rest"]:
        with plain_client(address) as client:
            assert code(client.post(records, data={"a": "form"}, headers={"Origin": FOREIGN})) == 40301
            rebound = {"Origin": "http://other.example.com", "Host": "other.example.com"}
            assert code(client.post(records, data={"a": "form"}, headers=rebound)) == 421
            assert stored(client, records) == []


def test_running_requests_of_one_port_take_no_room_from_administrators_or_the_other_port(insecure):
    records, address = records_of_new_topic(insecure), insecure.ready["admin"]
    with (
        closing(http.client.HTTPConnection(address, timeout=60)) as reader,
        plain_client(address) as shared,
        plain_client(insecure.ready["rest"]) as own,
    ):
        reader.request("GET", f"/rest{records}?from=earliest")
        cursor = json.load(reader.getresponse())["cursor"]
        reader.request("GET", f"/rest{records}?cursor={cursor}&wait=8")
        assert shared.get("/v1/whoami").status_code == 200
        assert code(shared.post(f"/rest{records}", content="refused")) == 42901
        assert own.post(records, content="stored").status_code == 200
        assert [each["value"] for each in json.load(reader.getresponse())["records"]] == ["stored"]


def test_one_setting_turns_both_ports_off(tmp_path):
    with ShippedBroker(tmp_path, extra={"rest": {"enabled": False, "bind": "127.0.0.1:0"}}) as broker:
        assert "rest" not in broker.ready
        refused = web_of(broker).post("/rest/topics/a/records", 1)
        assert refused.status == 404 and "rest.enabled" in refused.json["message"]
