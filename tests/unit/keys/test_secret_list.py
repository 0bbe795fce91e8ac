"""The list of shared secrets is complete, and other lists agree with it."""

from rivven.cluster.node_reports import SecretReport
from rivven.http.admin.keys.cluster_secret import judge_member_secrets
from rivven.http.admin.keys.shared_secrets import rotation_obstacles
from rivven.keys.secret_list import OF_ONE_NODE, SHARED
from rivven.keys.secrets import PLAIN_FILES
from rivven_cli.keys.commands import SECRETS


def test_every_stored_secret_is_listed_as_shared_or_as_that_of_one_node():
    """A secret cannot be stored without a line in PLAIN_FILES."""
    assert sorted([*(secret.name for secret in SHARED), *OF_ONE_NODE]) == sorted(PLAIN_FILES)


def test_keys_rotate_offers_each_shared_secret_that_has_a_rotation():
    assert set(SECRETS) == {secret.name for secret in SHARED if secret.after_leak != "never"}


def report(**differences):
    clean = {"running": ["new"], "connections": ["new"], "next_start": ["new"], "unreadable": ""}
    clean["dropped"] = ["old"]
    return SecretReport(**clean | differences, stored=True, members=[1, 2], shared={})


def test_any_trace_of_another_secret_on_one_member_spoils_the_proof_and_stops_the_rotation():
    assert not list(rotation_obstacles({1: report(), 2: report()}, 1, "old", force=False))
    for other, words in (
        (report(running=["new", "old"], next_start=["new", "old"]), "old accepted"),
        (report(connections=["new", "old"]), "logged in with old"),
        (report(next_start=["new", "old"]), "after a restart"),
        (report(next_start=[], unreadable="no such file"), "no such file"),
        ("it is down", "it is down"),
    ):
        reports = {1: report(), 2: other}
        assert [node.verdict == "proven" for node in judge_member_secrets(reports, ["new"])] == [True, False]
        (obstacle,) = rotation_obstacles(reports, 1, "old", force=False)
        assert obstacle.startswith("node 2: ") and words in obstacle


def test_secret_that_no_member_has_dropped_stops_the_rotation_unless_it_is_forced():
    reports = {1: report(dropped=[]), 2: report()}
    assert not list(rotation_obstacles(reports, 1, "old", force=False))
    (obstacle,) = rotation_obstacles(reports, 1, "mistyped", force=False)
    assert "--force" in obstacle
    assert not list(rotation_obstacles(reports, 1, "mistyped", force=True))
