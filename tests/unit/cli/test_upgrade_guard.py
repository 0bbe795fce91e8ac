"""Which objections of a 0.7.0 node a changed setting explains. tests/conformance has the real brokers."""

from types import SimpleNamespace

import pytest

from rivven_cli.cluster import upgrade_guard


@pytest.mark.parametrize(
    ("hint", "key"),
    [
        ("check the files this listener names; rivven tls inspect shows them", "server.tls.key_path"),
        ("check the certificate file with `rivven tls inspect`", "cluster.tls.key_path"),
        ("rivven cluster secret makes one; give it to every node", "cluster.secret"),
        ("put the secret back, and rotate it in steps with cluster.accepted_secret", "cluster.secret"),
        ("check the path and the disk, and that every volume is mounted", "data_dir"),
    ],
)
def test_change_of_another_key_excuses_no_lost_certificate_secret_or_data(monkeypatch, hint, key):
    node = {"id": 1, "verdict": "would_fail", "problems": [{"reason": "it is gone", "hint": hint}]}
    monkeypatch.setattr(upgrade_guard.rest, "key_status", lambda _: {"keys": []})

    def blocked_after_change_of(changed):
        waiting = {"kind": "restart", "nodes": [1], "problem": f"node 1 needs a restart for {changed}"}
        monkeypatch.setattr(upgrade_guard.rest, "config_check", lambda _: {"problems": [waiting]})
        return upgrade_guard.nodes_that_may_lose(SimpleNamespace(admin=None), [node])

    assert blocked_after_change_of("broker.num.partitions") == [1]
    assert blocked_after_change_of(key) == []


@pytest.mark.parametrize("hint", ["correct the users file", "correct the roles file, or name another"])
def test_wrong_users_or_roles_file_is_no_loss_and_excuses_none(monkeypatch, hint):
    monkeypatch.setattr(upgrade_guard.rest, "key_status", lambda _: {"keys": []})
    monkeypatch.setattr(upgrade_guard.rest, "config_check", lambda _: {"problems": []})

    def blocked(*hints):
        problems = [{"reason": "it is wrong", "hint": each} for each in hints]
        node = {"id": 1, "verdict": "would_fail", "problems": problems}
        return upgrade_guard.nodes_that_may_lose(SimpleNamespace(admin=None), [node])

    assert blocked(hint) == []
    assert blocked(hint, "check the files this listener names") == [1]
