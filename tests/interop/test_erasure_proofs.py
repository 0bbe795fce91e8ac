"""An erasure certificate says only what the key provider has confirmed of the very key."""

import re
import time

import pytest
import requests

from rivven_client.failures import ClientFailed
from tests.cluster.served import write
from tests.conformance.key_sites import KeySite, at_vault, running_openbao
from tests.conformance.keys_commands import KeysCommand
from tests.interop.key_services import kms_section
from tests.shipped.cluster import ShippedCluster
from tests.shipped.earlier import TWELFTH_RELEASE, program_of
from tests.shipped.kms import OTHER_ACCOUNT, ScriptedKms, environment
from tests.shipped.openbao import MANUAL
from tests.shipped.scripted import ScriptedServer
from tests.shipped.tenants import admin_of, api_of, make_tenant
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
def kms(monkeypatch):
    for name, value in environment().items():
        monkeypatch.setenv(name, value)
    with ScriptedKms() as server:
        yield server


def kms_site(kms, directory, **fields):
    return KeySite(directory, kms_section(kms.url, directory, timeout_secs=30, **fields)["encryption"])


def certificates(site):
    return site.keys.web.get("/v1/keys/certificates").json["items"]


def running(site):
    return site.keys.web.get("/v1/keys").json["running"]


def schedule_deletion(key, at):
    """As the key's owner would."""
    key.state, key.deletion = "PendingDeletion", at


def test_manuals_iam_policies_rotate_and_shred_a_multi_region_primary_without_replicas(kms, tmp_path):
    kms.allowed = set(re.findall(r'"kms:(\w+)"', MANUAL.read_text()))
    assert "PutKeyPolicy" not in kms.allowed
    kms.aliases[kms.ALIAS] = kms.make_multi_region(alone=True).arn
    with kms_site(kms, tmp_path) as site:
        site.create("gone")
        site.create("kept")
        site.keys("rotate")
        made = site.shred("gone")
        assert made["state"] == "pending"
        assert [kms.keys[kek["key_id"]].state for kek in made["key_encryption_keys"]] == [
            "PendingDeletion"
        ] * 2
        site.assert_all_records_are_there()


def test_kms_key_of_a_central_account_is_certified_only_after_its_owner_has_acted(kms, tmp_path):
    default, own = kms.make(OTHER_ACCOUNT), kms.make(OTHER_ACCOUNT)
    with kms_site(kms, tmp_path, key_id=default.arn) as site:
        site.create("gone", encryption_key=own.arn)
        assert "another account" in site.keys("shred", "--topic", "gone", "--yes", code=1)
        assert certificates(site) == []
        schedule_deletion(own, time.time() + 86_400)
        [made] = until(lambda: certificates(site))
        assert made["state"] == "pending"


def test_tenants_key_in_its_own_account_blocks_no_erasure_once_its_deletion_is_scheduled(kms, tmp_path):
    own = kms.make(OTHER_ACCOUNT)
    with kms_site(kms, tmp_path) as site:
        site.create("other")
        make_tenant(site.broker, "acme", key=own.arn)
        schedule_deletion(own, time.time() + 86_400)
        assert api_of(site.broker).post("/v1/tenants/acme/erase")["state"] == "pending"
        assert site.shred("other")["state"] == "pending"


def test_deleted_key_of_another_account_completes_no_certificate_and_blocks_no_erasure(kms, tmp_path):
    theirs = kms.make(OTHER_ACCOUNT)
    kms.aliases["alias/theirs"] = theirs.arn
    with kms_site(kms, tmp_path) as site:
        site.create("first", encryption_key="alias/theirs")
        schedule_deletion(theirs, time.time() - 1)
        assert site.shred("first")["state"] == "pending"
        del kms.keys[theirs.arn]
        kms.aliases["alias/theirs"] = kms.make().arn
        site.create("second", encryption_key="alias/theirs")
        made = site.shred("second")
        assert {kek["key_id"]: kek["destroyed"] for kek in made["key_encryption_keys"]}[theirs.arn] is False
        assert [each["state"] for each in certificates(site)] == ["pending"] * 2


def test_multi_region_replica_is_refused_before_a_topic_or_tenant_is_deleted(kms, tmp_path):
    kms.aliases[kms.ALIAS] = kms.make_multi_region("REPLICA").arn
    with kms_site(kms, tmp_path) as site:
        site.create("kept")
        make_tenant(site.broker, "acme", key=kms.make_multi_region("REPLICA").arn)
        refused = site.keys.run("keys", "shred", "--topic", "kept", "--yes")
        assert refused.returncode and "replica" in refused.stderr and "eu-west-1" in refused.stderr
        with admin_of(site.broker) as operator, pytest.raises(ClientFailed, match="replica"):
            operator.erase_tenant("acme")
        assert api_of(site.broker).get("/v1/tenants/acme")["state"] == "active"
        assert not kms.asked("CreateKey") and running(site) is None
        site.assert_all_records_are_there()


@pytest.mark.cluster
def test_replica_key_of_another_node_is_refused_before_a_topic_or_tenant_is_deleted(kms, tmp_path):
    def section(node):
        return {"storage": kms_section(kms.url, tmp_path, key_id=f"alias/node-{node}", timeout_secs=30)}

    for name in ("node", "acme"):
        kms.aliases[f"alias/{name}-1"] = kms.make().arn
        kms.aliases[f"alias/{name}-2"] = kms.make_multi_region("REPLICA").arn
    with ShippedCluster(tmp_path, 2, extra=section) as cluster, admin_of(cluster[1]) as operator:
        cluster.create_topic(name="kept", replicas=[[2, 1]])
        write(cluster, "kept", b"one")
        make_tenant(cluster[1], "acme", key="alias/acme-{node}")
        refused = KeysCommand(cluster[1]).run("keys", "shred", "--topic", "kept", "--yes")
        assert refused.returncode and re.search("node 2: .* replica", refused.stderr)
        with pytest.raises(ClientFailed, match=r"node 2: .* replica"):
            operator.erase_tenant("acme")
        assert api_of(cluster[1]).get("/v1/tenants/acme")["state"] == "active"
        write(cluster, "kept", b"two")


@pytest.mark.cluster
@pytest.mark.nightly
def test_tenant_is_erased_beside_a_node_of_the_previous_release(kms, tmp_path):
    def section(node):
        return {"storage": kms_section(kms.url, tmp_path, key_id=f"alias/node-{node}", timeout_secs=30)}

    for name in ("node-1", "node-2", "acme-1", "acme-2", "global-2"):
        kms.aliases[f"alias/{name}"] = kms.make().arn
    kms.aliases["alias/global-1"] = kms.make_multi_region("REPLICA").arn
    cluster = ShippedCluster(tmp_path, 2, extra=section)
    cluster[2].program = program_of(TWELFTH_RELEASE, tmp_path)
    with cluster, admin_of(cluster[1]) as operator:
        for name in ("acme", "global"):
            make_tenant(cluster[1], name, key=f"alias/{name}-{{node}}")
        with pytest.raises(ClientFailed, match=r"node 1: .* replica"):
            operator.erase_tenant("global")
        assert api_of(cluster[1]).post("/v1/tenants/acme/erase")["state"] == "pending"


class Ingress(ScriptedServer):
    """Passes requests on to a server, unless a fault answers for it."""

    def __init__(self, target):
        super().__init__()
        self.target = target

    def answer(self, request):
        headers = {"X-Vault-Token": request.headers["X-Vault-Token"]}
        url = self.target + request.path
        answer = requests.request(request.method, url, headers=headers, json=request.body or None, timeout=30)
        return answer.status_code, answer.content


def oldest_version(bao, key="rivven"):
    return max(1, bao.client().adapter.get(f"v1/transit/keys/{key}")["data"]["min_available_version"])


def test_404_of_an_ingress_delays_the_certificate_until_openbao_has_trimmed_the_key(tmp_path):
    with running_openbao(tmp_path / "bao") as bao, Ingress(bao.url) as ingress:
        provider = at_vault(bao, tmp_path)
        provider["vault"] |= {"address": ingress.url, "timeout_secs": 30}
        with KeySite(tmp_path, provider) as site:
            site.create("gone")
            ingress.fault("/trim", 404, b"404 page not found")
            assert "404" in site.keys("shred", "--topic", "gone", "--yes", code=1)
            assert certificates(site) == [] and oldest_version(bao) == 1
            ingress.faults.clear()
            [made] = until(lambda: certificates(site))
            assert made["state"] == "complete" and oldest_version(bao) == 2


@pytest.mark.nightly
def test_topic_is_shredded_under_a_transit_key_with_more_than_a_thousand_living_versions(tmp_path):
    with running_openbao(tmp_path / "bao") as bao, KeySite(tmp_path, at_vault(bao, tmp_path)) as site:
        site.create("gone")
        site.create("kept")
        owner = bao.client().adapter
        for _ in range(1_010):
            owner.post("v1/transit/keys/rivven/rotate")
        site.keys.web.post("/v1/keys/shred", {"topic": "gone"})
        [made] = until(lambda: certificates(site), 600)
        assert made["state"] == "complete" and oldest_version(bao) == 1_012
        del site.records["gone"]
        site.assert_all_records_are_there()
