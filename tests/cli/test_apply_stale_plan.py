"""`rivven apply` does not overwrite what somebody else changes between its plan and its request."""

import pytest
import yaml

from rivven_cli.applying.run import ApplyRunner
from rivven_cli.exits import Exit
from tests.cli.in_process import Terminal, quick_broker
from tests.shipped.tenants import api_of

pytestmark = pytest.mark.slow

READS_CLICKS = [{"resource": "topic:clicks", "actions": ["consume"]}]

# What the file wants, a colleague's request, and the list that shows the resource.
CASES = {
    "role": (
        {"roles": [{"name": "analysts", "description": "The analysts"}]},
        ("put", "/v1/roles/analysts", {"permissions": READS_CLICKS}),
        "/v1/roles",
    ),
    "quota": (
        {"quotas": [{"entity": {"client-id": "old"}, "values": {"producer_byte_rate": 9}}]},
        ("post", "/v1/quotas", {"entity": {"client-id": "old"}, "values": {"producer_byte_rate": 2}}),
        "/v1/quotas",
    ),
    "new quota": (
        {"quotas": [{"entity": {"client-id": "new"}, "values": {"producer_byte_rate": 9}}]},
        ("post", "/v1/quotas", {"entity": {"client-id": "new"}, "values": {"producer_byte_rate": 2}}),
        "/v1/quotas",
    ),
    "tenant": (
        {"tenants": [{"name": "acme", "quotas": {"topics": 9}}]},
        ("patch", "/v1/tenants/acme", {"quotas": {"topics": 2}}),
        "/v1/tenants",
    ),
    "namespace": (
        {"namespaces": [{"name": "acme/default", "quotas": {"topics": 9}}]},
        ("patch", "/v1/tenants/acme/namespaces/default", {"quotas": {"topics": 2}}),
        "/v1/namespaces",
    ),
}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with quick_broker(tmp_path_factory.mktemp("apply")) as running:
        api, salaries = api_of(running), {"resource": "topic:salaries", "actions": ["consume"]}
        api.post("/v1/roles", {"name": "analysts", "permissions": [*READS_CLICKS, salaries]})
        api.post("/v1/quotas", {"entity": {"client-id": "old"}, "values": {"producer_byte_rate": 1}})
        api.post("/v1/tenants", {"name": "acme", "invite": True})
        yield running


@pytest.mark.parametrize("case", CASES)
def test_apply_refuses_a_resource_that_has_changed_since_its_plan(broker, tmp_path, monkeypatch, case):
    wanted, (method, path, body), listing = CASES[case]
    api, rivven, run, theirs = api_of(broker), Terminal(broker), ApplyRunner.run, []
    (file := tmp_path / "wanted.yaml").write_text(yaml.safe_dump(wanted))

    def run_after_a_colleague(runner):
        getattr(api, method)(path, body)
        theirs.append(api.get(listing))
        run(runner)

    with monkeypatch.context() as patch:
        patch.setattr(ApplyRunner, "run", run_after_a_colleague)
        assert "nothing was changed" in rivven(f"apply -f {file}", Exit.EXISTS).err
    assert [api.get(listing)] == theirs
    rivven(f"apply -f {file}")
    assert [api.get(listing)] != theirs
