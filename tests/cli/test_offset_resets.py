"""`group reset-offsets` and `group delete` say what they do first, and change only what was named."""

import sys
from io import StringIO

import pytest

from rivven_cli.exits import Exit
from tests.cli.in_process import Terminal, quick_broker
from tests.conformance.client import Client
from tests.features.bridges.sites import Site
from tests.features.tenants import clients
from tests.shipped.tenants import api_of

pytestmark = pytest.mark.slow

BEFORE = [5, 1, 20]


@pytest.fixture(scope="module")
def kafka(tmp_path_factory):
    with quick_broker(tmp_path_factory.mktemp("resets")) as broker:
        site = Site(broker)
        site.create("payments", 3)
        for partition, count in enumerate((10, 4, 30)):
            assert not site.produce("payments", ["paid"] * count, partition)
        yield site


@pytest.fixture
def rivven(kafka, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    return Terminal(kafka.node)


def begin(kafka, group):
    # This waits for the coordinator. librdkafka's AdminClient can crash while it repeats a refused request.
    with Client(kafka.node.connection()) as client:
        assert client.committed(group, "payments").committed_offset == -1
    for partition, offset in enumerate(BEFORE):
        kafka.commit(group, "payments", offset, partition)
    return f"group reset-offsets {group}"


def offsets_of(kafka, group):
    return [offset for _, offset in sorted(kafka.committed(group).items())]


class Keyboard(StringIO):
    def isatty(self):
        return True


def test_reset_moves_only_the_named_partitions_and_a_saved_file_undoes_it(rivven, kafka, tmp_path):
    reset = begin(kafka, "billing")
    saved = rivven(f"{reset} --to-current --export").out
    assert saved == "payments,0,5\npayments,1,1\npayments,2,20\n"
    (tmp_path / "before.csv").write_text(saved)

    assert "skips up to 1 unread record " in rivven(f"{reset} --partition 0 --to-offset 6 --yes").err
    assert offsets_of(kafka, "billing") == [6, 1, 20]
    done = rivven(f"{reset} --topic payments:1,2 --to-offset 6 --export --yes")
    assert done.out == "payments,1,4\npayments,2,6\n"
    assert all(words in done.err for words in ("end of payments-1", "3 unread records", "14 records"))

    (tmp_path / "wrong.csv").write_text(f"{saved}payments,3,0\n")
    rivven(f"{reset} --from-file wrong.csv --yes", Exit.NOT_FOUND)
    rivven(f"{reset} --topic payments:0,3 --to-earliest --yes", Exit.NOT_FOUND)
    assert offsets_of(kafka, "billing") == [6, 4, 6]
    rivven(f"{reset} --from-file before.csv --topic payments:2 --yes")
    assert offsets_of(kafka, "billing") == [6, 4, 20]
    rivven(f"{reset} --from-file before.csv --yes")
    assert offsets_of(kafka, "billing") == BEFORE

    typo = rivven("group reset-offsets biling --topic payments --shift-by -1 --yes", Exit.NOT_FOUND)
    assert "biling has no offset" in typo.err


def test_person_sees_the_table_and_the_skipped_records_before_the_question(rivven, kafka, monkeypatch):
    reset = begin(kafka, "asked")
    monkeypatch.setattr(sys, "stdin", Keyboard("n\n"))
    said = " ".join(rivven(f"{reset} --to-time 2100-01-01", Exit.INTERRUPTED).err.split())
    assert said.index("payments 2 20 30 10 0") < said.index("18 unread records") < said.index("Set 3 offsets")
    assert offsets_of(kafka, "asked") == BEFORE
    monkeypatch.setattr(sys, "stdin", Keyboard("y\n"))
    assert rivven.column(f"{reset} --to-earliest", "to") == offsets_of(kafka, "asked") == [0, 0, 0]


def test_dry_run_refuses_what_the_real_run_does_and_a_deletion_checks_all_groups(rivven, kafka):
    idle, busy = begin(kafka, "idle"), begin(kafka, "busy")
    viewer = rivven.as_user("vera", api_of(kafka.node).post("/v1/users", {"name": "vera"})["password"])
    rivven("acl create --allow --principal user:vera --resource group:idle --action join")
    rivven("acl create --allow --principal user:vera --resource topic:payments --action describe")
    with clients.subscribed(kafka.node.connection(), "busy", "payments", "consumer") as consumer:
        assert clients.first(consumer) == ("payments", b"paid")
        for how in ("--dry-run", "--yes"):
            assert "stop its consumers" in rivven(f"{busy} --to-earliest {how}", Exit.REFUSED).err
            rivven(f"{idle} --share --to-earliest {how}", Exit.REFUSED)
            denied = viewer(f"{idle} --topic payments:0 --to-earliest {how}", Exit.DENIED)
            assert "consume on topic:payments;" in denied.err
            rivven(f"group delete idle busy {how}", Exit.REFUSED)
            rivven(f"group delete idle typo {how}", Exit.NOT_FOUND)
    assert offsets_of(kafka, "idle") == BEFORE
    assert "18 unread records" in rivven("group delete idle idle --yes").err
    assert offsets_of(kafka, "idle") == []
