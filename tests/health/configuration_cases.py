"""The findings of the configuration check, and of the check whether a node would start again."""

import json

from rivven.peers.secret import new_secret
from tests.cli.in_process import QUICK_LOGINS, Terminal
from tests.health.stage import findings_of, proves
from tests.shipped.broker import FAST_SETTINGS, ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.ports import free_port


def write_private(path, text):
    path.touch(0o600)
    path.write_text(text)
    return path


@proves(
    "CHANGE_REFUSED",
    "RESTART_WOULD_FAIL",
    "CHANGE_AWAITS_RESTART",
    "ISSUER_KEYS_STALE",
    "SETTING_IGNORED",
    "CONFIG_IN_FORCE",
    "RESTART_SAFE",
)
def careless_edits(stage):
    passed = "CONFIG_IN_FORCE", "RESTART_SAFE"
    faults = "CHANGE_REFUSED", "RESTART_WOULD_FAIL", "CHANGE_AWAITS_RESTART", "ISSUER_KEYS_STALE"
    settings = FAST_SETTINGS | {"log.retention.hours": "30d"}
    issuers = write_private(stage.directory / "issuers.yaml", "issuers: []")
    broker = ShippedBroker(stage.directory / "broker", settings=settings)
    broker.make_first_credential()
    broker.change(auth=QUICK_LOGINS["auth"] | {"oidc": {"issuers_file": str(issuers)}})
    with broker.unharmed():
        rivven, key = Terminal(broker), broker.pki.key.read_bytes()
        broker.pki.key.write_bytes(b"hunter2-is-no-key")
        broker.change(broker=settings | {"num.partitions": 7})
        absent = {"issuer": f"https://127.0.0.1:{free_port()}", "audiences": ["rivven"], "prefix": "id-"}
        issuers.write_text(json.dumps({"issuers": [absent]}))
        rivven("cluster alter --set log.retention.ms=40d --yes")

        status = rivven.json("cluster status --thorough")
        assert status["advice"][0]["code"] == "RESTART_WOULD_FAIL", "other advice is to restart"
        assert status["nodes"][0]["restart"]["verdict"] == "would_fail"
        found = stage.see(broker, *faults, "SETTING_IGNORED")
        assert all(each.unhealthy == (each.code in faults) for each in found)
        assert "hunter2" not in str(found)

        broker.pki.key.write_bytes(key)
        broker.change(broker=settings)
        issuers.write_text("issuers: []")
        rivven("cluster alter --unset log.retention.ms --yes")
        broker.until(lambda: rivven.json("cluster status --thorough")["healthy"])
        stage.see_gone(broker, *faults, "SETTING_IGNORED")
        stage.see(broker, *passed)


@proves("USERS_DIFFER", cluster=True)
def users_file_edited_on_one_node(stage):
    users = {key: write_private(stage.directory / f"users-{key}", "users: {}") for key in (1, 2)}
    cluster = ShippedCluster(stage.directory / "nodes", 2)
    for key, path in users.items():
        cluster[key].change(auth=QUICK_LOGINS["auth"] | {"users_file": str(path)})
    with cluster:
        users[2].write_text("users: {fred: {enabled: false}}")
        [finding] = stage.see(cluster)
        assert "auth.users_file" in finding.text and finding.severity == "error"
        users[1].write_text(users[2].read_text())
        stage.see_gone(cluster)


@proves("SECRETS_DIFFER", "ROTATION_UNFINISHED", cluster=True)
def second_cluster_secret(stage):
    cluster = stage.cluster
    second = f"file:{write_private(stage.directory / 'second-secret', new_secret())}"
    cluster.change(1, accepted_secret=second)
    assert all(each.unhealthy for each in stage.see(cluster, "SECRETS_DIFFER"))
    for key in (2, 3):
        cluster.change(key, accepted_secret=second)
    [finding] = stage.see(cluster, "ROTATION_UNFINISHED")
    assert not finding.unhealthy
    assert "SECRETS_DIFFER" not in {each.code for each in findings_of(cluster[1])}
    for key in cluster.nodes:
        cluster.change(key, accepted_secret=None)
    stage.see_gone(cluster)
