"""What a runner accepts under its pinned key."""

import hashlib
import json
import os
from types import SimpleNamespace

import pytest

from rivven.api.cluster_ids import shown_cluster_id
from rivven.config.errors import ConfigError
from rivven_connect.config import TransformTrust
from rivven_connect.pinned_keys import Pins
from rivven_shared import wasm_signatures as signatures
from rivven_shared.wasm_signatures import SignatureRefused

KEY, NEXT, STRANGER, VENDOR = (bytes([number]) * 32 for number in range(4))
CODE = b"\0asm\1\0\0\0\0\2\1a"
OTHER = CODE[:-1] + b"b"


def statement(key=KEY, **changes):
    claims = {"cluster_id": "here", "tenant": "acme/prod", "name": "clean", "serial": 5, "module": "clean"}
    claims |= {"version": 1, "sha256": hashlib.sha256(CODE).hexdigest(), "input": "in", "outputs": ["out"]}
    claims |= {"dead_letter": None, "on_error": "stop", "start": "earliest", "deployer": "User:a"}
    claims |= dict.fromkeys(("fuel", "memory_bytes", "output_bytes", "timeout_ms"), 1)
    claims |= {"group": "g", "transactional_id_prefix": "g."}
    return signatures.sign_statement(key, "deployment", claims | changes)


def module(code=CODE, key=KEY, cluster="here", realm="acme/prod"):
    of_vendor = signatures.split(signatures.sign_module(code, VENDOR, "clean", 1)).of_vendor
    digest = hashlib.sha256(code).hexdigest()
    return code + signatures.countersignature(key, "clean", 1, digest, of_vendor, cluster, realm)


def pins_in(directory, cluster_id="here", realm="acme/prod"):
    (directory / "key").write_text(signatures.public_pem(signatures.public_key_of(KEY)))
    return Pins(TransformTrust(cluster_id, str(directory / "key"), state_dir=str(directory / "state")), realm)


def restarted(pins, directory):
    pins.path.with_suffix(".lock").unlink()  # The old process would have let go of it.
    return pins_in(directory)


@pytest.mark.parametrize(
    ("given", "said"),
    [
        (statement(STRANGER), "not trusted"),
        (statement().replace('"out"', '"mine"'), "does not verify"),
        (statement(cluster_id="there"), "another cluster"),
        (statement(tenant=""), "another tenant"),
        (statement(name="other"), "another transform"),
        (statement(serial=4), "is outdated"),
    ],
    ids=range(6),
)
def test_transform_runner_refuses_a_deployment_that_does_not_verify_under_its_pinned_key(
    tmp_path, given, said
):
    with pytest.raises(SignatureRefused, match=said):
        pins_in(tmp_path).deployment("clean", 5, given)


@pytest.mark.parametrize(
    ("given", "said"),
    [
        (CODE, "not countersigned"),
        (module().replace(CODE, OTHER), "altered"),
        (module(key=STRANGER), "not trusted"),
        (module(cluster="there"), "another cluster"),
        (module(realm="other/prod"), "another tenant"),
        (module(OTHER), "not the one that was deployed"),
    ],
    ids=range(6),
)
def test_transform_runner_refuses_a_module_that_does_not_match_its_signed_deployment(tmp_path, given, said):
    pins = pins_in(tmp_path)
    deployment = pins.deployment("clean", 5, statement())
    assert pins.code(deployment, module()) == CODE
    with pytest.raises(SignatureRefused, match=said):
        pins.code(deployment, given)


def test_transform_runner_remembers_deployment_serials_and_rotated_signing_keys_across_a_restart(tmp_path):
    first = pins_in(tmp_path)
    by_itself = signatures.sign_key_succession(STRANGER, signatures.public_key_of(STRANGER))
    first.add_successions([by_itself, signatures.sign_key_succession(KEY, signatures.public_key_of(NEXT))])
    first.deployment("clean", 5, statement())
    pins = restarted(first, tmp_path)
    assert pins.runner == first.runner
    assert pins.deployment("clean", 5, statement(NEXT)).serial == 5
    for serial, given in ((4, statement(serial=4)), (5, statement(STRANGER))):
        with pytest.raises(SignatureRefused):
            pins.deployment("clean", serial, given)


def shown_to(realm, cluster="here"):
    return shown_cluster_id(cluster, SimpleNamespace(prefix=realm and f"@{realm}.2/"))


@pytest.mark.parametrize("login", ["acme/prod", ""], ids=["password", "token"])
def test_id_that_a_namespace_is_shown_pins_its_cluster_and_itself(tmp_path, login):
    def signed(realm, cluster="here"):
        return statement(cluster_id=cluster, tenant=realm, shown_cluster_id=shown_to(realm, cluster))

    pins = pins_in(tmp_path, shown_to("acme/prod"), login)
    for foreign in signed("acme/prod", "there"), signed("acme/dev"), signed(""):
        with pytest.raises(SignatureRefused, match="meant for another"):
            pins.deployment("clean", 5, foreign)
    deployment = pins.deployment("clean", 5, signed("acme/prod"))
    assert pins.code(deployment, module()) == CODE
    with pytest.raises(SignatureRefused, match="another tenant"):
        pins.code(deployment, module(realm="acme/dev"))


def test_clusters_own_id_admits_no_namespace_that_nothing_names(tmp_path):
    with pytest.raises(SignatureRefused, match="another tenant"):
        pins_in(tmp_path, realm="").deployment("clean", 5, statement(shown_cluster_id=shown_to("acme/prod")))


def test_change_to_the_id_that_a_namespace_is_shown_allows_no_replay(tmp_path):
    first = pins_in(tmp_path)
    first.deployment("clean", 5, statement())
    first.path.with_suffix(".lock").unlink()
    with pytest.raises(SignatureRefused, match="outdated"):
        pins_in(tmp_path, shown_to("acme/prod")).deployment("clean", 4, statement(serial=4))


def test_transform_runners_that_share_a_directory_have_distinct_ids(tmp_path):
    assert pins_in(tmp_path).runner != pins_in(tmp_path).runner


def test_damaged_runner_state_file_is_not_treated_as_empty(tmp_path):
    pins = pins_in(tmp_path)
    pins.path.write_text("{")
    with pytest.raises(ConfigError, match="runner-0"):
        restarted(pins, tmp_path)


def test_transform_runner_accepts_a_deployment_only_after_its_serial_is_durably_stored(tmp_path, monkeypatch):
    pins = pins_in(tmp_path)
    states_at_directory_syncs = []
    fsync = os.fsync

    def noting_fsync(descriptor):
        if os.path.samestat(os.fstat(descriptor), pins.path.parent.stat()):
            states_at_directory_syncs.append(json.loads(pins.path.read_bytes()))
        fsync(descriptor)

    monkeypatch.setattr(os, "fsync", noting_fsync)
    pins.deployment("clean", 5, statement())
    assert [state["serials"] for state in states_at_directory_syncs] == [{"here/acme/prod/clean": 5}]
