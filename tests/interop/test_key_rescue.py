"""A running broker saves its data after the loss of a KEK or a key file. The KEKs are in a real OpenBao."""

import itertools
import shutil

import pytest

from tests.conformance.key_sites import KeySite, at_keyring, at_vault, running_openbao
from tests.shipped.relay import Relay

pytestmark = pytest.mark.slow

_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def bao(tmp_path_factory):
    with running_openbao(tmp_path_factory.mktemp("openbao")) as server:
        yield server


@pytest.fixture
def key(bao):
    name = f"key{next(_numbers)}"
    bao.make_key(name)
    return name


@pytest.fixture
def site(bao, key, tmp_path):
    with KeySite(tmp_path, at_vault(bao, tmp_path, key)) as made:
        made.create("customers")
        yield made


def test_rewrap_saves_the_keys_of_a_vault_key_that_was_made_again(site, bao, key):
    bao.make_key(named := f"{key}-named")
    site.create("payments", encryption_key=named)
    bao.delete_key(key)
    assert site.states()[f"{key}:v1"] == "missing"
    assert site.broker.logs(f"do not restart this broker: the KEK {key}:v1")
    bao.make_key(key)
    bao.renew_key(named)
    site.create("later", encryption_key=named)  # It opens under the id that has stopped opening `payments`.
    assert site.states() == {f"{key}:v1": "missing", f"{named}:v1": "missing"}
    assert site.keys.web.get("/v1/keys").json["newest_percent"] == 0

    assert site.keys.json("rewrap")["unchanged"] == 1
    assert site.states() == {f"{key}:v1": "enabled", f"{named}:v1": "enabled"}
    assert site.keys.json("rewrap")["rewrapped"] == 0
    site.assert_survives_a_crash()


def test_keys_rotate_and_shred_after_a_vault_key_with_several_versions_was_made_again(site, bao, key):
    site.create("applicants")
    for _ in range(2):
        site.keys("rotate")
        site.keys("rewrap")
    bao.renew_key(key)
    site.keys("rewrap")
    site.keys("rotate")
    site.create("later")  # The id v2 was left by a rewrap, and now belongs to another key.

    certificate = site.shred("applicants")
    assert [kek["key_id"] for kek in certificate["key_encryption_keys"]] == [f"{key}:v1", f"{key}:v2"]
    [former] = certificate["former_keks"]
    assert (former["lost"], former["key_ids"]) == (True, [f"{key}:v{number}" for number in (1, 2, 3)])
    assert "former_keks" not in site.shred("later")
    site.assert_survives_a_crash()


def test_shred_destroys_the_former_key_after_a_change_of_the_configured_one(site, bao, key, tmp_path):
    site.create("applicants")
    bao.renew_key(key)  # The id of a lost KEK must not hide the one that was made in its place.
    site.keys("rewrap")
    bao.make_key(successor := f"{key}-next")
    site.configure(at_vault(bao, tmp_path, successor))
    site.broker.restart()
    site.keys("rewrap")
    assert [kek["key_id"] for kek in site.keys.keks() if kek["retirable"]] == [f"{key}:v1"]

    certificate = site.shred("applicants")
    destroyed = {kek["key_id"] for kek in certificate["key_encryption_keys"] if kek["destroyed"]}
    assert destroyed == {f"{key}:v1", f"{successor}:v1"}
    assert bao.client().secrets.transit.read_key(key)["data"]["min_available_version"] == 2
    site.assert_survives_a_crash()


def test_rewrap_writes_lost_and_outdated_key_files_again_but_overwrites_no_unknown_key(tmp_path):
    with KeySite(tmp_path, at_keyring()) as site:
        for topic in ("removed", "damaged", "outdated", "rewritten"):
            site.create(topic)
        files = {topic: site.key_file(topic) for topic in site.records}
        before = {topic: file.read_bytes() for topic, file in files.items()}
        first = site.keys.current_kek()
        site.keys("reencrypt", "--topic", "rewritten", "--wait")
        site.broker.until(lambda: site.keys.topic("rewritten")["topic_keys"] == 1)
        site.keys("rotate")
        assert site.keys.json("rewrap")["retirable"] == [first]

        files["removed"].unlink()
        files["outdated"].write_bytes(before["outdated"])
        assert not any(kek["retirable"] for kek in site.keys.keks())
        files["damaged"].write_bytes(before["damaged"][:-1])
        files["rewritten"].write_bytes(before["rewritten"])
        (site.broker.data / "encryption.key").unlink()
        assert "keys that the running broker lacks" in site.keys.run("keys", "rewrap").stderr
        assert files["rewritten"].read_bytes() == before["rewritten"]
        shutil.move(files["rewritten"], tmp_path)
        assert site.keys.json("rewrap")["rewrapped"] == 1
        site.assert_survives_a_crash()


def verdict(site):
    node = site.restart_check()
    return node["verdict"], " ".join(problem["reason"] for problem in node["problems"])


def test_check_of_a_restart_logs_in_anew_and_tells_an_outage_from_a_loss(bao, key, tmp_path):
    bao.client().sys.create_or_update_policy(
        key, f'path "transit/+/{key}" {{ capabilities = ["read", "update"] }}'
    )
    role_id, secret_id = bao.approle(key)
    (secret := tmp_path / "secret-id").write_text(secret_id)
    secret.chmod(0o600)

    def tokens():
        return len(bao.client().auth.token.list_accessors()["data"]["keys"])

    with Relay(bao.url) as relay:
        auth = {"method": "approle", "role_id": role_id, "secret_id": f"file:{secret}"}
        provider = {"key_source": "vault", "vault": {"address": relay.url, "key": key, "auth": auth}}
        with KeySite(tmp_path, provider) as site:
            site.create("customers")
            before = tokens()
            assert verdict(site) == ("would_start", "")
            assert tokens() == before

            secret.write_text("a-secret-id-that-has-ended")
            site.create("later")  # The broker's own token still works.
            state, why = verdict(site)
            assert (state, "the login was refused" in why) == ("would_fail", True)
            assert not site.a_copy_starts_with_all_records()
            secret.write_text(secret_id)

            relay.cut()
            assert verdict(site)[0] == "unreachable"
            assert site.broker.logs("do not restart this broker while its key provider is unreachable")
            relay.join()
            assert verdict(site) == ("would_start", "")


def test_certificate_claims_no_kek_that_an_older_keyring_lacks(tmp_path):
    with KeySite(tmp_path, at_keyring()) as site:
        site.create("applicants")
        first, older = site.keys.current_kek(), (site.store / "keyring").read_bytes()
        newer = []
        for _ in range(2):
            newer.append(site.keys.json("rotate")["key_id"])
            site.keys("rewrap")
        (site.store / "keyring").write_bytes(older)
        site.keys("rewrap")
        certificate = site.shred("applicants")
        assert [kek["key_id"] for kek in certificate["key_encryption_keys"]] == [first]
        assert [former["key_ids"] for former in certificate["former_keks"]] == [newer]
