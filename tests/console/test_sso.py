"""Single sign-on by redirect: in Chromium, and what is refused."""

from __future__ import annotations

import json
import shutil
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from urllib.parse import parse_qs, quote_plus, urlsplit

import pytest
import yaml

from rivven.http.console import sso
from rivven.http.console.sso import Returned
from tests.conformance.web import web_of
from tests.console.code_provider import CLIENT, SECRET, CodeProvider
from tests.console.pages import HOSTILE, Console
from tests.shipped import trail
from tests.shipped.broker import BrokerDidNotStart, ShippedBroker
from tests.shipped.browser import CHROMIUM
from tests.shipped.issuer import ScriptedIssuer, SigningKey
from tests.shipped.ports import free_port

pytestmark = pytest.mark.slow
needs_chromium = pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")


def new_broker(directory):
    broker = ShippedBroker(directory, settings={"connection.failed.authentication.delay.ms": 0})
    broker.port = free_port()
    broker.console_url = f"https://localhost:{broker.port}/console/"
    return broker


def configure(broker, issuer, secret, *others, client=CLIENT, **changed):
    settings = {"issuer": issuer, "client_id": client, "redirect_url": broker.console_url, "label": "Acme ID"}
    if secret:
        (broker.directory / "secret").write_text(secret)
        settings["client_secret"] = f"file:{broker.directory / 'secret'}"
    trusted = {"issuer": issuer, "audiences": ["rivven"], "ca_path": str(broker.pki.ca), "prefix": "id-"}
    trusted |= {"groups_claim": "groups", "group_roles": {"platform": "admin"}}
    (broker.directory / "issuers.yaml").write_text(yaml.safe_dump({"issuers": [trusted, *others]}))
    broker.change(
        admin={"bind": f"127.0.0.1:{broker.port}", "sso": settings | changed},
        auth={"oidc": {"issuers_file": str(broker.directory / "issuers.yaml")}},
    )


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    broker = new_broker(tmp_path_factory.mktemp("sso"))
    with CodeProvider(broker.pki, broker.console_url) as provider, ScriptedIssuer(broker.pki) as other:
        configure(broker, provider.url, SECRET, other.settings(prefix="other-"))
        with broker.unharmed():
            yield broker, provider, other
        written = broker.logged() + trail.log_of(broker).read_text()
        assert not [secret for secret in (*provider.given, SECRET[:6]) if secret in written]


@pytest.fixture
def broker(world):
    return world[0]


@pytest.fixture
def provider(world):
    yield world[1]
    world[1].claims, world[1].back = {}, {}


def begin(broker, provider):
    """What the page sends when it is back from the provider."""
    begun = web_of(broker).as_nobody().post("/console/sso", None).json
    assert begun["ticket"] not in begun["url"]
    return {"ticket": begun["ticket"], **provider.authorize(begun["url"])}


def finish(broker, returned):
    return web_of(broker).as_nobody().post("/console/sso/session", returned)


def session_of(broker, login):
    headers = {
        "Cookie": login.headers["set-cookie"].partition(";")[0],
        "X-CSRF-Token": login.json["csrf_token"],
    }
    return replace(web_of(broker).as_nobody(), headers=headers)


def asker(broker, login):
    return lambda: session_of(broker, login).get("/console/api/me")


def refused(broker, returned, reason):
    before = len(broker.logged())
    answer = finish(broker, returned)
    assert answer.status == 401 and "set-cookie" not in answer.headers
    broker.until(lambda: reason in broker.logged()[before:])
    return answer.json["detail"]


def test_sso_session_is_equivalent_to_a_token_login(broker, provider):
    provider.claims = {"subject": "bob", "jti": "first", "exp": (ends := int(time.time()) + 900)}
    me = asker(broker, finish(broker, begin(broker, provider)))
    assert me().json["principal"] == "user:id-bob" and "ALTER" in me().json["may"]
    trail.wait_for(broker, lambda event: (event["action"], event["principal"]) == ("login", "user:id-bob"))
    admin = web_of(broker)
    (session,) = [each for each in admin.get("/v1/sessions").json["items"] if "id-bob" in each["principal"]]
    assert session["expires_at_ms"] == ends * 1000
    assert admin.with_token(provider.given[-1]).get("/v1/whoami").status == 401  # It is no bearer token.
    assert (
        admin.post("/v1/revocations", {"kind": "jwt-id", "value": "first", "issuer": provider.url}).status
        < 300
    )
    assert me().status == 401
    refused(broker, begin(broker, provider), "revoked")


@pytest.mark.parametrize(
    ("claims", "reason"),
    [
        ({"nonce": "another"}, "nonce:"),
        ({"nonce": None}, "nonce:"),
        ({"aud": "rivven"}, "aud:"),
        ({"aud": [CLIENT, "another"]}, "azp:"),
        ({"azp": "another"}, "azp:"),
        ({"exp": 1}, "exp:"),
        ({"iat": None}, "iat:"),
        ({"key": SigningKey()}, "signature:"),
    ],
)
def test_sso_refuses_an_invalid_id_token(broker, provider, claims, reason):
    provider.claims = claims
    assert "its log says why" in refused(broker, begin(broker, provider), reason)


@pytest.mark.parametrize("audiences", [[CLIENT], [CLIENT, "rivven"]])
def test_sso_logout_link_has_the_id_token_unless_it_is_also_a_bearer_token(broker, provider, audiences):
    provider.claims = {"aud": audiences, "azp": CLIENT}
    login = finish(broker, begin(broker, provider))
    link = session_of(broker, login).ask("DELETE", "/console/session", {}).json["logout_url"]
    hint = {} if "rivven" in audiences else {"id_token_hint": [provider.given[-1]]}
    assert parse_qs(urlsplit(link).query) == {"p": ["1"], "client_id": [CLIENT], **hint}
    assert link == login.json["logout_url"] and asker(broker, login)().status == 401


def test_sso_refuses_an_answer_from_another_trusted_issuer(world, broker, provider):
    other = world[2]
    refused(broker, begin(broker, provider) | {"iss": other.url}, "not from the configured provider")
    refused(broker, begin(broker, provider) | {"iss": None}, "not from the configured provider")
    provider.claims = {"iss": other.url, "key": other.key}
    refused(broker, begin(broker, provider), "iss:")


def test_sso_login_is_bound_to_one_browser_and_usable_once(broker, provider):
    mine, theirs = begin(broker, provider), begin(broker, provider)
    refused(broker, theirs | {"ticket": mine["ticket"]}, "not begun in this browser")
    stolen = begin(broker, provider) | {"code": theirs["code"]}
    assert refused(broker, stolen, "invalid_grant").endswith("invalid_grant: ... is wrong")
    provider.claims = {"aud": [CLIENT, "another"], "azp": CLIENT}
    assert finish(broker, mine).status == 201
    refused(broker, mine, "used already")
    old = f"{int(time.time() - sso.TICKET_SECONDS - 1) * 1000}.0"
    refused(broker, mine | {"ticket": old, "state": sso._derive_from_ticket("state", old)}, "too long")


def test_sso_routes_refuse_malformed_requests(broker, provider):
    web = web_of(broker).as_nobody()
    for body, status in [({}, 422), ({"ticket": 1}, 422), ({"code": "c" * 20_000}, 413)]:
        assert web.post("/console/sso/session", body).status == status
    assert replace(web, headers={"Origin": provider.url}).post("/console/sso", None).status == 403
    assert web.post_form("/console/sso/session", "code=c").status == 415
    provider.authorize(replace(web, headers={"Host": "127.0.0.1:1"}).post("/console/sso", None).json["url"])


def test_hanging_sso_provider_blocks_only_its_own_logins(broker, provider, monkeypatch):
    logins, released = [begin(broker, provider) for _ in range(sso.CALLS_PER_HOST_MAX + 1)], threading.Event()
    monkeypatch.setattr(provider, "exchange", lambda *_: (released.wait(60), (500, {}))[1])
    with ThreadPoolExecutor(len(logins)) as pool:
        answers = [pool.submit(finish, broker, each) for each in logins]
        broker.until(lambda: any(each.done() for each in answers))
        assert web_of(broker).get("/v1/whoami").status == 200
        statuses = sorted(each.result().status for each in answers)
    released.set()
    assert statuses == [429] + [503] * sso.CALLS_PER_HOST_MAX
    broker.until(lambda: "no complete answer" in broker.logged() or "Timeout" in broker.logged())


@needs_chromium
@pytest.mark.interop
def test_sso_login_and_logout_work_in_a_browser(broker, provider, tmp_path):
    with Console(tmp_path, broker.pki.certificate) as console:
        console.open(f"{broker.console_url}?state=forged&error=Call+this+number")
        console.sees("This login was not started in this tab", "Log in with Acme ID")
        assert "number" not in console.text()
        provider.back = {"error": "access_denied", "error_description": HOSTILE}
        console.screen(360)
        console.press("Enter")
        console.click("Continue")
        console.sees(f"The provider has refused the login: access_denied: {HOSTILE}")
        assert console.fits() and not console.run("window.hacked")

        provider.back = {}
        # The login begins under another name of the broker, and on a page that it must return to.
        console.screen()
        console.open(f"https://127.0.0.1:{broker.port}/console/#/quotas?text=x")
        console.sees("Log in with Acme ID")
        console.picture("sso")
        console.press("Enter")
        console.click("Continue")
        console.sees("id-alice", "New quota")
        assert console.run("location.href") == f"{broker.console_url}#/quotas?text=x"
        kept = console.run("JSON.stringify([localStorage, sessionStorage, document.body.innerText])")
        assert not [secret for secret in (*provider.given, "ticket") if secret in kept]
        console.open(f"{broker.console_url}?reloaded")
        console.click("Log out")
        console.sees("End that session too")
        link = console.run("document.querySelector('.notice a').href")
        assert link.startswith(f"{provider.url}/end_session") and link.endswith(provider.given[-1])
        assert not console.errors


def test_sso_provider_error_that_echoes_the_encoded_client_secret_is_not_passed_on(
    broker, provider, monkeypatch
):
    def repeat(_form, authorization):
        return 401, {"error": "invalid_client", "error_description": f"{authorization} {quote_plus(SECRET)}"}

    monkeypatch.setattr(provider, "exchange", repeat)
    refused(broker, begin(broker, provider), "invalid_client: Basic ... ...")


@pytest.mark.nightly
def test_any_node_completes_an_sso_login_begun_on_another_while_the_issuer_is_trusted(tmp_path):
    first, second = new_broker(tmp_path / "first"), new_broker(tmp_path / "second")
    with CodeProvider(first.pki, first.console_url) as provider:
        provider.discovery["token_endpoint_auth_methods_supported"] = ["client_secret_post"]
        own, second.pki = second.pki, first.pki
        for broker in (first, second):
            configure(broker, provider.url, SECRET, redirect_url=first.console_url)
        second.pki = own
        with first.unharmed(), second.unharmed():
            me = asker(second, finish(second, begin(first, provider)))
            assert me().status == 200
            (second.directory / "secret").write_text("outdated")
            refused(second, begin(first, provider), "invalid_client")
            (second.directory / "issuers.yaml").write_text("issuers: []")
            second.until(lambda: me().status == 401)
            assert web_of(second).post("/console/sso", None).status == 503


@pytest.mark.nightly
def test_sso_provider_that_is_insecure_or_down_is_not_used(tmp_path):
    broker = new_broker(tmp_path)
    with CodeProvider(broker.pki, broker.console_url) as provider:
        configure(broker, provider.url, None, client_secret=f"file:{tmp_path}/missing")
        with pytest.raises(BrokerDidNotStart, match=r"admin\.sso\.client_secret"):
            broker.start()
    configure(broker, provider.url, None)

    def fails_with(reason):
        assert web_of(broker).post("/console/sso", None).status == 503
        return any(reason in line for line in broker.logged().splitlines() if "single sign-on" in line)

    with broker.unharmed():
        broker.until(lambda: fails_with("ConnectError"))
    with CodeProvider(broker.pki, broker.console_url) as provider:
        configure(broker, provider.url, None)
        right = provider.discovery
        with broker.unharmed():
            for wrong, reason in [
                ({"code_challenge_methods_supported": ["plain"]}, "does not offer PKCE"),
                ({"authorization_endpoint": "javascript:alert(1)"}, "authorization_endpoint must be"),
                ({"token_endpoint": provider.url.replace("https", "http")}, "token_endpoint must be https"),
                ({"issuer": f"{provider.url}/other"}, "another issuer"),
            ]:
                provider.discovery = right | wrong
                broker.until(lambda reason=reason: fails_with(reason))


@contextmanager
def oidc_provider(broker, port, secret):
    directory = Path(__file__).with_name("provider")
    if not (directory / "node_modules").exists():
        subprocess.run(
            ["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"], cwd=directory, check=True
        )
    client = {"client_id": "console", "redirect_uris": [broker.console_url]}
    client |= {"client_secret": secret} if secret else {"token_endpoint_auth_method": "none"}
    given = {
        "port": port,
        "certificate": str(broker.pki.certificate),
        "key": str(broker.pki.key),
        "client": client,
    }
    with subprocess.Popen(
        ["node", directory / "serve.js", json.dumps(given)], stdout=subprocess.PIPE
    ) as process:
        try:
            assert b"listening\n" in iter(process.stdout.readline, b"")
            yield
        finally:
            process.kill()


@needs_chromium
@pytest.mark.interop
@pytest.mark.nightly
@pytest.mark.skipif(shutil.which("npm") is None, reason="npm is not installed")
@pytest.mark.parametrize("secret", [None, "s3cret:&+/ x"], ids=["public", "confidential"])
def test_sso_login_works_with_a_third_party_oidc_provider(tmp_path, secret):
    broker, port = new_broker(tmp_path / "broker"), free_port()
    configure(broker, f"https://127.0.0.1:{port}", secret, client="console")
    with (
        oidc_provider(broker, port, secret),
        broker.unharmed(),
        Console(tmp_path / "chromium", broker.pki.certificate) as console,
    ):
        console.open(broker.console_url)
        console.click("Log in with Acme ID")
        console.click("Continue as alice")
        console.sees("id-alice", "Healthy", "The last hour")
        assert not console.errors


@pytest.mark.parametrize("field", Returned.__struct_fields__)
def test_token_sent_in_an_sso_login_field_is_not_stored(broker, provider, field):
    token = web_of(broker).post("/v1/tokens", {"name": field}).json["token"]
    assert finish(broker, begin(broker, provider) | {field: token}).status == 401
    web_of(broker).get("/v1/audit/head")  # It answers once the lines are stored.
    assert token[20:32] not in broker.logged() + trail.log_of(broker).read_text()
