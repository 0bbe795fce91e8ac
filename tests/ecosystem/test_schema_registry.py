"""Apicurio Registry keeps its schemas in the broker, and nginx admits only the broker's users to it."""

from __future__ import annotations

import json
import shutil
from contextlib import suppress

import httpx
import pytest

from tests.ecosystem.installing import apicurio_command, program
from tests.ecosystem.manual import WAIT_SECONDS_MAX
from tests.shipped.ports import free_port

pytestmark = pytest.mark.nightly

VERSIONS = "/subjects/orders-value/versions"
NGINX = """
daemon off; master_process off; pid nginx.pid; events {}
http {
    access_log off;
    client_body_temp_path spool; proxy_temp_path spool; fastcgi_temp_path spool;
    uwsgi_temp_path spool; scgi_temp_path spool;
    include registry.conf;
}
"""


def order(*more):
    fields = [{"name": "id", "type": "long"}, *more]
    return {"schema": json.dumps({"type": "record", "name": "Order", "fields": fields})}


def answers(client):
    with suppress(httpx.ConnectError):
        return client.get("/subjects").is_success


def test_apicurio_schemas_survive_a_registry_restart_and_need_a_login(manual):
    address = f"127.0.0.1:{free_port()}"
    manual.replaced |= {
        "listen 8443": f"listen {address}",
        "8080": str(free_port()),
        "9000": str(free_port()),
    }
    manual.follow("registry", "Schema registry")
    shutil.copy(manual.broker.pki.certificate, manual.directory / "registry.crt")
    shutil.copy(manual.broker.pki.key, manual.directory / "registry.key")
    (manual.directory / "nginx.conf").write_text(NGINX)
    manual.start("nginx", [program("nginx", "nginx"), "-p", manual.directory, "-cnginx.conf", "-estderr"])
    registry = manual.start("registry", apicurio_command())
    ann = manual.topics.create_user("ann", "Keeps-her-schemas 1")

    with httpx.Client(
        base_url=f"https://{address}/apis/ccompat/v7",
        auth=(ann.user, ann.password),
        verify=manual.broker.connection().ssl_context(),
        timeout=WAIT_SECONDS_MAX,
        trust_env=False,
    ) as client:
        registry.until(lambda: answers(client))
        first = client.post(VERSIONS, json=order()).raise_for_status().json()["id"]
        client.put("/config/orders-value", json={"compatibility": "BACKWARD"}).raise_for_status()

        registry.kill()
        manual.broker.restart()
        registry.start()
        registry.until(lambda: answers(client))

        stored = client.get(f"/schemas/ids/{first}").json()
        assert json.loads(stored["schema"]) == json.loads(order()["schema"])
        note = {"name": "note", "type": "string"}
        assert client.post(VERSIONS, json=order(note)).status_code == 409
        client.post(VERSIONS, json=order(note | {"default": ""})).raise_for_status()
        assert client.get(VERSIONS).json() == [1, 2]

        assert client.get(VERSIONS, auth=None).status_code == 401
        assert client.get(VERSIONS, auth=(ann.user, "wrong")).status_code == 401
        manual.rivven("user", "delete", ann.user, "--yes")
        assert client.get(VERSIONS).status_code == 401
    assert not manual.unused_rights()
