"""Only a 2xx answer of the Admin API is a success, and no request follows a redirect."""

import pytest

import rivven_client
from rivven_cli.exits import Exit
from rivven_client import ClientFailed, sync
from rivven_client.admin.http import AdminApi
from rivven_client.admin.registry_import import ForeignRegistry
from rivven_client.failures import FailureKind
from rivven_client.formats.registry import RegistryApi
from rivven_client.profile import Profile
from tests.cli.in_process import run_for_any_result
from tests.shipped.scripted import ScriptedServer


@pytest.fixture(scope="module")
def running_proxy():
    with ScriptedServer() as server:
        yield server


@pytest.fixture
def proxy(running_proxy):
    """Redirects to a path of its own, so that it would see a request that follows."""
    running_proxy.faults.clear()
    running_proxy.requests.clear()
    running_proxy.fault("/", 302, b"", headers={"Location": f"{running_proxy.url}/moved?state=hidden"})
    yield running_proxy
    assert running_proxy.requests
    assert not running_proxy.asked("/moved")


def login(proxy):
    return {"servers": proxy.url.removeprefix("http://"), "admin_url": proxy.url}


@pytest.mark.parametrize("client", [AdminApi, RegistryApi, ForeignRegistry])
@pytest.mark.parametrize("status", [300, 301, 302, 303, 307, 308])
def test_redirect_fails_reads_and_changes_whatever_its_body(proxy, client, status):
    api = client(Profile("test", {}, admin_url=proxy.url))
    [redirect] = proxy.faults
    redirect.status = status
    for redirect.payload in (b"", b"{}", b"Moved"):
        for call in (api.get, api.get_bytes, api.post):
            with pytest.raises(ClientFailed, match=f"redirects to {proxy.url}/moved .status") as raised:
                call("/v1/roles")
            assert (raised.value.kind, raised.value.code) == (FailureKind.SETTINGS, f"HTTP_{status}")


@pytest.mark.parametrize(
    ("headers", "shown"),
    [
        ({}, "another address"),
        ({"Location": "//ann:hidden@127.0.0.1/moved#hidden"}, "//127.0.0.1/moved"),
        ({"Location": "/moved\x1bc"}, "/moved%1Bc"),
    ],
)
def test_error_for_a_redirect_shows_no_secret_or_control_character(proxy, headers, shown):
    proxy.faults[0].headers = headers
    with pytest.raises(ClientFailed, match=f"redirects to {shown} "):
        AdminApi(Profile("test", {}, admin_url=proxy.url)).get("/v1/roles")


def test_interim_status_is_no_success(proxy):
    proxy.faults[0].status = 102
    with pytest.raises(ClientFailed, match="status 102"):
        AdminApi(Profile("test", {}, admin_url=proxy.url)).post("/v1/roles")


async def test_redirected_write_to_a_cache_fails_in_both_sdks(proxy):
    with sync.Cache("prices", **login(proxy)) as blocking, pytest.raises(ClientFailed, match="redirects to"):
        blocking.put("tea", b"3")
    async with rivven_client.Cache("prices", **login(proxy)) as cache:
        with pytest.raises(ClientFailed, match="redirects to"):
            await cache.put("tea", b"3")


@pytest.mark.parametrize("line", ["cluster drain 1", "auth token list", "schema list"])
def test_redirected_command_fails_and_says_where_the_redirect_leads(proxy, line):
    where = ["--bootstrap-server", login(proxy)["servers"], "--admin-url", proxy.url]
    code, printed = run_for_any_result([*where, *line.split()])
    assert code != Exit.OK
    assert f"redirects to {proxy.url}/moved" in printed.err
    assert not printed.out
