"""The restart check locks no account, and objects only to what a restart would lose. OpenBao is real."""

import itertools
import json
import os

import pytest

from rivven_cli.exits import Exit
from rivven_keys.logins import PAUSE_SECONDS
from tests.conformance.key_sites import KeySite, at_keyring, running_openbao, storage
from tests.shipped.cluster import ShippedCluster
from tests.shipped.registry import user_with
from tests.shipped.restarts import checked, command, reasons
from tests.shipped.tenants import api_of, make_tenant

pytestmark = pytest.mark.slow

_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def bao(tmp_path_factory):
    with running_openbao(tmp_path_factory.mktemp("openbao")) as server:
        yield server


class Role:
    """An AppRole of its own, whose secret id is in a file, and which may use the given keys."""

    def __init__(self, bao, directory, *keys):
        self.bao, self.name = bao, f"role{next(_numbers)}"
        self.file = directory / "secret-id"
        self.file.touch(0o600)
        for key in keys:
            bao.make_key(key)
        self.allow(*keys)
        bao.approle()  # It turns the method on.
        self.roles = bao.client().auth.approle
        self.roles.create_or_update_approle(self.name, token_policies=[self.name])
        self.role_id = self.roles.read_role_id(self.name)["data"]["role_id"]
        self.renew()

    def allow(self, *keys):
        rules = (f'path "transit/+/{key}" {{ capabilities = ["read", "update"] }}' for key in keys)
        self.bao.client().sys.create_or_update_policy(self.name, "\n".join(rules))

    def renew(self):
        self.file.write_text(self.roles.generate_secret_id(self.name)["data"]["secret_id"])

    def end(self):
        self.roles.destroy_secret_id(self.name, self.file.read_text())

    def lock_after(self, refusals):
        settings = {"user_lockout_config": {"lockout_threshold": str(refusals)}}
        self.bao.client().adapter.post("v1/sys/auth/approle/tune", json=settings)

    def provider(self, key):
        auth = {"method": "approle", "role_id": self.role_id, "secret_id": f"file:{self.file}"}
        return {"key_source": "vault", "vault": {"address": self.bao.url, "key": key, "auth": auth}}


def test_ended_secret_id_is_sent_once_and_a_new_one_starts_the_broker(bao, tmp_path):
    role = Role(bao, tmp_path, "single")
    role.lock_after(2)
    with KeySite(tmp_path, role.provider("single")) as site:
        site.create("orders")
        role.end()
        for _ in range(2):
            [problem] = checked(site.broker, Exit.CLUSTER)[1]["problems"]
            assert "the login was refused" in problem["reason"] and problem["may_lose"]
            assert "credentials" in problem["hint"] and "new KEK" not in problem["hint"]
        bao.revoke_logins("approle")  # Now the broker's own session would log in.
        site.keys.web.get("/v1/keys")
        role.renew()
        assert checked(site.broker)[1]["verdict"] == "would_start"
        site.assert_survives_a_crash()


def fail_to_start(broker, times):
    for _ in range(times):
        broker.spawn()
        assert broker.wait() == Exit.KEYS


def test_restarts_with_an_ended_secret_id_do_not_lock_the_role(bao, tmp_path):
    role = Role(bao, tmp_path, "restarted")
    role.lock_after(2)
    with KeySite(tmp_path, role.provider("restarted")) as site:
        site.create("orders")
        site.broker.stop()
        role.end()
        fail_to_start(site.broker, 3)
        [marks] = tmp_path.rglob("login-refused")
        assert str(marks) in site.broker.logged()
        role.renew()
        site.broker.start()
        site.assert_all_records_are_there()
        assert not marks.exists()


def test_restart_after_the_pause_sends_a_refused_secret_id_again(bao, tmp_path):
    role = Role(bao, tmp_path, "paused")
    with KeySite(tmp_path, role.provider("paused")) as site:
        site.create("orders")
        site.broker.stop()
        role.end()
        fail_to_start(site.broker, 1)
        [marks] = tmp_path.rglob("login-refused")
        refused_at = marks.stat().st_mtime
        role.roles.create_custom_secret_id(
            role.name, role.file.read_text()
        )  # The cause ends at the provider.
        fail_to_start(site.broker, 1)
        assert marks.stat().st_mtime == refused_at, "restarts must not prolong the pause"
        os.utime(marks, (refused_at - PAUSE_SECONDS,) * 2)
        site.broker.start()
        site.assert_all_records_are_there()


def test_withdrawn_key_of_a_tenant_blocks_only_the_restart_that_loses_it(bao, tmp_path):
    role = Role(bao, tmp_path, "own", "kek-of-acme")
    with KeySite(tmp_path, role.provider("own")) as site:
        site.create("orders")
        tenant = make_tenant(site.broker, "acme", key="kek-of-acme")
        with tenant.admin() as admin:
            admin.create_topic("salaries")
        site.broker.until(
            lambda: any(kek["name"] == "kek-of-acme" and kek["topics"] for kek in site.keys.keks())
        )
        role.allow("own")
        shown = reasons(checked(site.broker, Exit.CLUSTER)[1])
        assert "@acme/" in shown and "kek-of-acme" in shown

        reader = user_with(site.broker, {"cluster": ["describe"]})
        answer = api_of(site.broker, reader).get("/v1/cluster/restart-check", {"check": "latest"})
        assert answer["nodes"][0]["verdict"] == "would_fail" and answer["nodes"][0]["problems"]
        assert "acme" not in json.dumps(answer) and "salaries" not in json.dumps(answer)

        site.assert_survives_a_crash()
        assert checked(site.broker)[1]["verdict"] == "would_start"

        # The tenant may give its key back, and then only this broker has what that key opens.
        topics = site.keys.web.get("/v1/keys/topics").json["items"]
        [salaries] = [each["topic"] for each in topics if each["topic"].endswith("salaries")]
        site.key_file(salaries).unlink()
        assert "is missing" in reasons(checked(site.broker, Exit.CLUSTER)[1])


@pytest.mark.cluster
@pytest.mark.nightly
def test_move_waits_for_every_node_and_nodes_send_their_ended_secret_id_once(bao, tmp_path):
    role = Role(bao, tmp_path, "node-1", "node-2", "node-3")
    role.lock_after(2)
    with ShippedCluster(tmp_path / "cluster", extra={"storage": storage(at_keyring())}) as cluster:
        cluster.wait_whole()
        for key in (1, 2):
            cluster[key].change(storage=storage(role.provider(f"node-{key}"), previous=at_keyring()))
        printed = command(cluster[1], "keys move", Exit.UNFINISHED).out
        assert "\n- node 3\n" in printed
        cluster[1].change(storage=storage(role.provider("node-1")))  # This one has finished.
        command(cluster[1], "keys move", Exit.UNFINISHED)
        cluster[3].change(storage=storage(role.provider("node-3"), previous=at_keyring()))
        command(cluster[1], "keys move")

        role.end()
        assert {node["verdict"] for node in checked(cluster[1], Exit.CLUSTER).values()} == {"would_fail"}
        role.renew()
        assert {node["verdict"] for node in checked(cluster[2]).values()} == {"would_start"}


PROVIDER = """
from pathlib import Path
from rivven_keys.provider import KeyRefused, WrappedKey
from rivven_keys.secret_reference import SecretReference

class Counting:
    name = "counting"

    def __init__(self, section):
        self.password = SecretReference(section.options["password"])

    def current_id(self, key):
        if self.password.reveal() != "right":
            with Path(__file__).with_name("refusals").open("a") as file:
                file.write(".")
            raise KeyRefused("wrong password")
        return "one"

    def wrap(self, key, plain, context):
        return WrappedKey(self.name, self.current_id(key), bytes(plain)[::-1])

    def unwrap(self, wrapped, context):
        self.current_id("")
        return wrapped.blob[::-1]

    def close(self):
        pass
"""


@pytest.mark.nightly
@pytest.mark.no_fork
def test_provider_from_a_package_gets_a_refused_password_once(tmp_path, monkeypatch):
    (info := tmp_path / "package/counting-1.dist-info").mkdir(parents=True)
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: counting\nVersion: 1\n")
    (info / "entry_points.txt").write_text("[rivven.key_providers]\ncounting = counting:Counting\n")
    (info.parent / "counting.py").write_text(PROVIDER)
    monkeypatch.setenv("PYTHONPATH", str(info.parent), prepend=":")
    (password := tmp_path / "password").write_text("right")
    with KeySite(tmp_path, {"key_source": "counting", "options": {"password": f"file:{password}"}}) as site:
        # The broker lists its keys just after the start. Only the calls of the checks are to be counted.
        site.broker.until(lambda: site.broker.metric("rivven_keks", required=False))
        password.write_text("wrong")
        for _ in range(2):
            assert checked(site.broker, Exit.CLUSTER)[1]["verdict"] == "would_fail"
        assert (info.parent / "refusals").read_text() == "."
        password.write_text("right")
        assert checked(site.broker)[1]["verdict"] == "would_start"

        site.broker.stop()
        password.write_text("wrong")
        fail_to_start(site.broker, 2)
        assert (info.parent / "refusals").read_text() == ".."
        password.write_text("right")
        site.broker.start()
