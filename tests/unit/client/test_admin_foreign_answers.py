"""A 2xx answer of another server is no success of the Admin API."""

import pytest

from rivven_cli.exits import Exit
from rivven_client import ClientFailed
from rivven_client.admin.http import AdminApi
from rivven_client.formats.registry import RegistryApi
from rivven_client.profile import Profile
from tests.cli.in_process import run_for_any_result
from tests.shipped.scripted import ScriptedServer

FOREIGN = "is not the Admin API's"


@pytest.fixture(scope="module")
def running_proxy():
    with ScriptedServer() as server:
        yield server


@pytest.fixture
def proxy(running_proxy):
    running_proxy.faults.clear()
    running_proxy.requests.clear()
    return running_proxy


def api_at(proxy, client=AdminApi):
    return client(Profile("test", {}, admin_url=proxy.url))


@pytest.mark.parametrize("client", [AdminApi, RegistryApi])
@pytest.mark.parametrize("body", [b"", b"null", b"[]", b'{"status": "ok"}', b"<html>Sign in</html>"])
def test_page_for_every_path_fails_reads_and_changes(proxy, client, body):
    proxy.fault("/", 200, body)
    api = api_at(proxy, client)
    for call in (api.get, api.get_bytes, api.post):
        with pytest.raises(ClientFailed, match=FOREIGN):
            call("/v1/roles")


def test_empty_answer_fails_although_a_broker_is_behind_the_proxy(proxy):
    proxy.fault("/livez", 200, b'{"live":true}')
    proxy.fault("/", 200, b"")
    with pytest.raises(ClientFailed, match=FOREIGN):
        api_at(proxy).post("/v1/roles")


@pytest.mark.parametrize(("status", "body"), [(200, b'{"live":true}'), (404, b"")])
def test_proxy_may_remove_the_request_id_and_hide_the_probe(proxy, status, body):
    proxy.fault("/livez", status, body)
    proxy.fault("/", 200, {"name": "readers"})
    assert api_at(proxy).get("/v1/roles/readers") == {"name": "readers"}


def test_answer_with_a_request_id_costs_no_probe(proxy):
    proxy.fault("/", 200, {"name": "readers"}, headers={"x-request-id": "1"})
    assert api_at(proxy).get("/v1/roles/readers") == {"name": "readers"}
    assert not proxy.asked("/livez")


@pytest.mark.parametrize("body", [b"", b"{}"])
@pytest.mark.parametrize("line", ["cluster drain 1", "auth token list", "schema list"])
def test_command_fails_without_a_traceback(proxy, line, body):
    proxy.fault("/", 200, body)
    where = ["--bootstrap-server", proxy.url.removeprefix("http://"), "--admin-url", proxy.url]
    code, printed = run_for_any_result([*where, *line.split()])
    assert code != Exit.OK
    assert FOREIGN in printed.err
    assert not printed.out
