"""`rivven keys move` between keyrings, a real OpenBao and a scripted KMS."""

import json

import pytest

from rivven_cli.exits import Exit
from tests.cluster.processes import Machine
from tests.cluster.served import write
from tests.conformance.encrypted import EncryptedUse
from tests.conformance.key_sites import KeySite, at_keyring, at_vault, running_openbao, storage
from tests.conformance.keys_commands import KeysCommand
from tests.interop.key_services import kms_section
from tests.shipped.broker import BrokerDidNotStart
from tests.shipped.cluster import ShippedCluster
from tests.shipped.kms import ScriptedKms
from tests.shipped.on_disk import segments

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def bao(tmp_path_factory):
    with running_openbao(tmp_path_factory.mktemp("openbao")) as server:
        yield server


def test_broker_moves_from_the_keyring_to_vault_without_a_restart(bao, tmp_path):
    with KeySite(tmp_path, at_keyring()) as site:
        site.keys("rotate", "--key", "payments")
        site.create("payments", encryption_key="payments")
        site.create("applicants")
        old_keks = [kek["key_id"] for kek in site.keys.keks() if not kek["name"]]
        folder = f"{site.keys.topic('payments')['topic_id']}-0"
        stored = list(segments(site.broker.data, folder))
        vault = at_vault(bao, tmp_path)

        assert "no node's configuration has" in site.keys("move", code=Exit.REFUSED)
        site.configure(vault)
        assert "under storage.encryption.previous" in site.keys("move", code=Exit.REFUSED)
        site.configure(vault, previous=at_keyring())
        assert "the key payments cannot be used" in site.keys("move", code=Exit.REFUSED)
        bao.make_key("for-payments")
        names = {"payments": "for-payments"}
        site.configure(vault, previous=at_keyring(), key_names=names)
        assert "would move node 1 from the keyring" in site.keys("move", "--dry-run")
        assert site.keys.web.get("/v1/keys").json["provider"] == "file"
        assert not (site.store / "former-keks").exists()

        assert "every copy of a key store" in site.keys("move")
        assert site.keys.topic("payments")["keks"] == ["for-payments:v1"]
        assert list(segments(site.broker.data, folder)) == stored != []
        assert site.keys.json("move")["nodes"][0]["moved"] == 0
        site.create("later")
        site.configure(vault, key_names=names)
        (site.store / "keyring").unlink()
        site.assert_survives_a_crash()

        certificate = site.shred("applicants")
        assert [kek["key_id"] for kek in certificate["key_encryption_keys"]] == ["rivven:v1"]
        assert [former["key_ids"] for former in certificate["former_keks"]] == [old_keks]
        assert any(old_keks[0] in limit for limit in certificate["does_not_cover"])
        assert "former_keks" not in site.shred("later")


def test_broker_moves_between_two_vaults_whose_keys_have_the_same_id(bao, tmp_path):
    bao.make_key("twin")
    with running_openbao(tmp_path / "other") as other:
        other.make_key("twin")
        old, new = (at_vault(server, tmp_path, "twin") for server in (other, bao))
        with KeySite(tmp_path, old) as site:
            site.create("customers")
            site.configure(new, previous=old)
            site.assert_survives_a_crash()
            assert site.states() == {"twin:v1": "previous"}
            other.stop()  # The keys are in memory, so the move needs only the new one.
            assert site.keys.json("move")["finished"]
            site.configure(new)
            site.assert_survives_a_crash()


def test_move_saves_the_keys_of_a_lost_keyring_and_no_start_replaces_the_new_one(tmp_path):
    with KeySite(tmp_path, at_keyring()) as site:
        site.create("customers")
        (site.store / "keyring").unlink()
        keyring = tmp_path / "volume" / "keyring"
        site.configure(at_keyring(keyring), previous=at_keyring())
        site.keys("move")
        site.assert_survives_a_crash()
        site.broker.stop()
        keyring.unlink()
        with pytest.raises(BrokerDidNotStart, match="there is no keyring"):
            site.broker.start()
        assert not keyring.exists()


def test_pending_erasure_is_completed_only_by_the_provider_that_has_its_keys(tmp_path):
    with ScriptedKms() as kms:
        section = kms_section(kms.url, tmp_path)["encryption"]
        old = {"key_source": "kms", "kms": section["kms"]}
        with KeySite(tmp_path, old) as site:
            site.create("customers")
            site.create("applicants")
            pending = site.shred("applicants")
            site.configure(at_keyring(), previous=old)
            said = site.keys.run("keys", "move")
            assert said.returncode == Exit.UNFINISHED
            assert f"the unfinished erasure {pending['certificate_id']}" in said.stdout

            def certificates():
                return site.keys.web.get("/v1/keys/certificates").json["items"]

            site.configure(at_keyring())
            site.assert_survives_a_crash()
            site.broker.until(lambda: "only the KMS key" in certificates()[0]["problem"])
            for kek in pending["key_encryption_keys"]:
                del kms.keys[kek["key_id"]]
            site.configure(at_keyring(), previous=old)
            site.broker.restart()
            # A key that this process has never seen is not believed to be gone at once.
            assert site.broker.logs("not known everywhere yet")


@pytest.mark.cluster
def test_cluster_moves_to_vault_with_a_tenant_and_a_node_that_is_down(bao, tmp_path):
    def configure(cluster, node_id, key=None, **more):
        cluster[node_id].change(storage=storage(at_vault(bao, tmp_path, key or f"node-{node_id}"), **more))

    for name in ("acme", *(f"{kind}-{node_id}" for kind in ("node", "acme") for node_id in (1, 2, 3))):
        bao.make_key(name)
    with ShippedCluster(tmp_path, extra={"storage": storage(at_keyring())}) as cluster:
        keys = KeysCommand(cluster[1])
        assert keys.run("tenant", "create", "acme").returncode == 0
        for topic in ("kept", "erased"):
            cluster.create_topic(name=topic, replicas=[[1, 2, 3]])
            write(cluster, topic, b"old")
        for node_id in cluster.nodes:
            configure(cluster, node_id, previous=at_keyring(), key_names={"tenant-acme": "acme"})
        assert "would both use the key acme" in keys("move", code=Exit.REFUSED)
        names = {"tenant-acme": "acme-{node}"}
        for node_id in cluster.nodes:
            configure(cluster, node_id, previous=at_keyring(), key_names=names)

        cluster[3].kill()
        said = keys.run("keys", "move")
        assert (said.returncode, "node 3 is not moved" in said.stdout) == (Exit.UNFINISHED, True), said
        write(cluster, "kept", b"meanwhile")
        cluster.start()
        cluster.wait_whole()
        assert [node["moved"] > 0 for node in keys.json("move")["nodes"]] == [False, False, True]

        for node_id, node in cluster.nodes.items():
            node.kill()
            configure(cluster, node_id, key_names=names)
            (node.data.with_name(f"{node.data.name}-keys") / "keyring").unlink()
        cluster.start()
        cluster.wait_whole()
        assert EncryptedUse(cluster[1]).read("kept", 30) == ["old", "meanwhile"]
        assert "older backups of node 3 still open" in keys("shred", "--topic", "erased", "--yes")
        certificate = json.loads((keys.place / "erasure-erased.json").read_text())
        assert sorted(former["node"] for former in certificate["former_keks"]) == [1, 2, 3]


def destroyed(certificate):
    return {kek["key_id"] for kek in certificate["key_encryption_keys"]}


def not_covered(certificate):
    return {kek for former in certificate.get("former_keks", ()) for kek in former["key_ids"]}


def test_certificate_claims_no_kek_of_another_provider_after_moves_that_were_called_off_or_undone(
    bao, tmp_path
):
    bao.make_key("undecided")
    vault = at_vault(bao, tmp_path, "undecided")
    with KeySite(tmp_path, vault) as site:
        site.configure(at_keyring(), previous=vault)
        site.broker.restart()
        first_in_keyring = site.keys.current_kek()
        site.configure(vault)
        site.broker.restart()
        site.keys("rotate")
        site.keys("rewrap")
        for topic in ("first", "second", "kept"):
            site.create(topic)
        site.configure(at_keyring(), previous=vault)
        site.keys("move")
        certificate = site.shred("first")
        assert destroyed(certificate) == {first_in_keyring}
        assert not_covered(certificate) == {"undecided:v1", "undecided:v2"}

        in_old_keyring = site.keys.current_kek()
        site.configure(vault, previous=at_keyring())
        site.keys("move")
        (site.store / "keyring").rename(tmp_path / "old-keyring")
        site.configure(at_keyring(), previous=vault)
        site.keys("move")
        certificate = site.shred("second")
        assert in_old_keyring in not_covered(certificate) - destroyed(certificate)

        (tmp_path / "link").symlink_to(site.store / "keyring")
        site.configure(at_keyring(tmp_path / "link"), previous=at_keyring())
        assert "has the same key as" in site.keys("move", code=Exit.REFUSED)
        site.configure(at_keyring())
        site.assert_survives_a_crash()


@pytest.mark.cluster
@pytest.mark.nightly
def test_processes_move_from_their_vault_keys_to_keyrings(bao, tmp_path):
    for name in ("of-first", "of-second"):
        bao.make_key(name)
    vault = at_vault(bao, tmp_path, "of-first")
    site = KeySite(tmp_path, vault)
    processes = Machine(site.broker).section | {"count": 2}
    site.broker.change(processes=processes | {"keys": ["of-second"]})
    with site:
        site.create("customers")
        site.configure(at_keyring(), previous=vault)
        site.broker.change(processes=processes | {"previous_keys": ["of-second"]})
        assert "transit/of-second" in site.keys("move")
        site.configure(at_keyring())
        site.broker.change(processes=processes)
        site.broker.restart()
        site.assert_all_records_are_there()
