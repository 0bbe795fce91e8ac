"""A broker that refuses a changed file says so in `cluster status` and in a metric, until it is mended."""

import pytest

from tests.cli.in_process import Terminal
from tests.shipped.broker import ShippedBroker
from tests.shipped.ports import free_port

pytestmark = pytest.mark.slow

SOUND = {
    "users.yaml": "users: {}\n",
    "roles.yaml": "roles: {}\n",
    "issuers.yaml": "issuers: []\n",
    "policies/none.cedar": '@id("none")\nforbid (principal, action, resource) when { false };\n',
}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    files = tmp_path_factory.mktemp("files")
    (files / "policies").mkdir()
    for name, text in SOUND.items():
        (files / name).touch(0o600)
        (files / name).write_text(text)
    auth = {"users_file": str(files / "users.yaml"), "oidc": {"issuers_file": str(files / "issuers.yaml")}}
    authorization = {
        "authorizers": ["acl", "rbac", "cedar"],
        "rbac": {"file": str(files / "roles.yaml")},
        "cedar": {"policy_dir": str(files / "policies")},
    }
    broker = ShippedBroker(tmp_path_factory.mktemp("broker"))
    broker.files = {name: files / name for name in SOUND} | {"server.key": broker.pki.key}
    broker.make_first_credential()
    broker.change(auth=auth, authorization=authorization)
    with broker.unharmed():
        yield broker


@pytest.mark.parametrize("name", [*SOUND, "server.key"])
def test_refused_file_is_named_without_its_content(broker, name):
    rivven, path = Terminal(broker), broker.files[name]
    before = path.read_bytes()
    path.write_text("}{\nhunter2")
    try:
        status = rivven.json("cluster status")
        assert status["whole"] and not status["healthy"]
        [found] = status["config_problems"]
        assert found["kind"] == "refused" and path.name in found["problem"]
        assert "hunter2" not in str(status)
        assert broker.metric("rivven_changes_refused") == 1
    finally:
        path.write_bytes(before)
    assert rivven.json("cluster status --wait --within 120")["healthy"]
    assert broker.metric("rivven_changes_refused") == 0


def test_issuer_whose_keys_cannot_be_fetched_is_named(broker):
    rivven, path, issuer = Terminal(broker), broker.files["issuers.yaml"], f"https://127.0.0.1:{free_port()}"
    path.write_text(f"issuers: [{{issuer: '{issuer}', audiences: [rivven], prefix: id-}}]\n")
    try:
        broker.until(lambda: rivven.json("cluster status")["config_problems"])
        [found] = rivven.json("cluster status")["config_problems"]
        assert found["kind"] == "stale" and issuer in found["problem"]
    finally:
        path.write_text(SOUND["issuers.yaml"])
    assert rivven.json("cluster status")["config_problems"] == []
