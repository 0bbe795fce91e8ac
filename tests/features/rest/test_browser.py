"""Pages in Chromium call the port `rest.bind`. One origin is allowed, and another is not."""

import json
import ssl
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.conformance.client import fresh
from tests.conformance.web import web_of
from tests.interop.reference import Reference
from tests.shipped.broker import ShippedBroker
from tests.shipped.browser import CHROMIUM, Browser
from tests.shipped.ports import free_port

pytestmark = [
    pytest.mark.slow,
    pytest.mark.interop,
    pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed"),
]

BLOCKED = "TypeError"
"""All that a page learns about a call whose answer the browser keeps from it."""


class EmptyPage(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(b"<!doctype html><title>A site</title><body>A site</body>")

    def log_message(self, *_):
        pass


@contextmanager
def serving_a_page(pki):
    """Gives the page's origin."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pki.certificate, pki.key)
    with ThreadingHTTPServer(("127.0.0.1", 0), EmptyPage) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        thread = threading.Thread(target=server.serve_forever, args=[0.02])
        thread.start()
        try:
            yield f"https://localhost:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


class Sites:
    """A broker, the two origins, and a browser."""

    def __init__(self, broker, url, browser, allowed, foreign):
        self.broker, self.url, self.browser = broker, url, browser
        self.allowed, self.foreign = allowed, foreign
        self.bearer = "Bearer " + web_of(broker).post("/v1/tokens", {"name": "page"}).json["token"]
        self.kafka = Reference(broker.connection())

    def new_topic(self, *values):
        """Its name, and the address of its records."""
        name = self.kafka.create_topic(fresh())
        for value in values:
            assert web_of(self.broker).post(f"/rest/topics/{name}/records", value).status == 200
        return name, f"{self.url}/topics/{name}/records"

    def values(self, topic):
        return [sample.value for sample in self.kafka.read(topic)]

    def visit(self, url):
        self.browser.open("about:blank")
        self.browser.until("location.href === 'about:blank'")
        self.browser.open(url)
        self.browser.until("location.protocol === 'https:' && document.readyState === 'complete'")

    def fetch(self, url, **options):
        """The status and the JSON that the page sees, or the name of the exception."""
        return self.browser.run(f"""fetch({json.dumps(url)}, {json.dumps(options)}).then(
            async (answer) => [answer.status, answer.type === "opaque" ? null : await answer.json()],
            (error) => error.name)""")

    @contextmanager
    def remembered_login(self):
        """The browser adds a valid login to every request, as it does after a person has typed one."""
        login = {"Authorization": web_of(self.broker).authorization}
        self.browser.call("Network.setExtraHTTPHeaders", headers=login)
        try:
            yield
        finally:
            self.browser.call("Network.setExtraHTTPHeaders", headers={})


@pytest.fixture(scope="module")
def sites(tmp_path_factory):
    directory, port = tmp_path_factory.mktemp("browser"), free_port()
    broker = ShippedBroker(directory / "broker")
    with serving_a_page(broker.pki) as allowed, serving_a_page(broker.pki) as foreign:
        broker.change(rest={"bind": f"127.0.0.1:{port}", "allowed_origins": [allowed]})
        with broker.unharmed(), Browser(directory / "chromium", broker.pki.certificate) as browser:
            sites = Sites(broker, f"https://localhost:{port}", browser, allowed, foreign)
            yield sites
            del sites.kafka  # librdkafka ends quickly only while its broker answers.


def test_page_of_an_allowed_origin_produces_and_reads_with_a_token(sites):
    topic, records = sites.new_topic()
    login = {"Authorization": sites.bearer}
    typed = login | {"Content-Type": "application/vnd.kafka.json.v2+json"}
    batch = json.dumps({"records": [{"value": {"clicks": 2}}]})
    sites.visit(sites.allowed)

    assert sites.fetch(records, method="POST", headers=login, body="Grüße")[0] == 200
    assert sites.fetch(records.removesuffix("/records"), method="POST", headers=typed, body=batch)[0] == 200
    status, page = sites.fetch(f"{records}?from=earliest", headers=login)
    assert (status, [row["value"] for row in page["records"]]) == (200, ["Grüße", '{"clicks":2}'])

    status, refusal = sites.fetch(records, method="POST", headers={"Authorization": "Bearer no"}, body="no")
    assert (status, refusal["error_code"]) == (401, 40101)
    assert sites.values(topic) == ["Grüße".encode(), b'{"clicks":2}']


def test_allowed_origin_can_use_neither_a_remembered_login_nor_the_port_of_the_admin_api(sites):
    topic, records = sites.new_topic()
    sites.visit(sites.allowed)
    beside_admin_api = f"{sites.broker.admin_url()}/rest/topics/{topic}/records"
    login = {"Authorization": sites.bearer}
    assert sites.fetch(beside_admin_api, method="POST", headers=login, body="no") == BLOCKED
    with sites.remembered_login():
        assert sites.fetch(records, method="POST", mode="no-cors", body="no") in (BLOCKED, [0, None])
    assert sites.values(topic) == []


def test_foreign_origin_neither_reads_nor_stores_by_fetch(sites):
    topic, records = sites.new_topic(b"secret")
    login = {"Authorization": sites.bearer}
    sites.visit(sites.foreign)
    assert sites.fetch(f"{records}?from=earliest", headers=login) == BLOCKED
    assert sites.fetch(records, method="POST", headers=login, body="no") == BLOCKED
    with sites.remembered_login():
        assert sites.fetch(f"{records}?from=earliest", credentials="include") == BLOCKED
        # The browser sends this one without asking the server first.
        assert sites.fetch(records, method="POST", mode="no-cors", body="no") in (BLOCKED, [0, None])
    assert sites.values(topic) == [b"secret"]


@pytest.mark.parametrize("referrer_policy", ["origin", "no-referrer"])
def test_form_of_a_foreign_origin_stores_nothing_although_the_browser_is_logged_in(sites, referrer_policy):
    """With `no-referrer`, the browser names the origin `null`."""
    topic, records = sites.new_topic()
    form = f"""<meta name="referrer" content="{referrer_policy}">
        <form method="post" enctype="text/plain" action="{records}">
        <input name="order" value="forged"><button>Send</button></form>"""
    sites.visit(sites.foreign)
    with sites.remembered_login():
        sites.browser.run(f"document.write({json.dumps(form)}); document.close()")
        sites.browser.click("Send")
        sites.browser.sees("error_code", "40301")
    assert sites.values(topic) == []


def test_record_with_html_that_is_opened_directly_runs_nothing(sites):
    html = "<html><script>window.ran = true</script><img src=x onerror='window.ran = true'></html>"
    _, records = sites.new_topic(html.encode())
    with sites.remembered_login():
        sites.visit(f"{records}?from=earliest")
    [shown] = sites.browser.texts("pre")
    assert [row["value"] for row in json.loads(shown)["records"]] == [html]
    assert sites.browser.run("[window.ran ?? false, document.querySelectorAll('img').length]") == [False, 0]
