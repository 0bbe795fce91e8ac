"""The files of several nodes: merged by time, and each chain verified by itself."""

import json

import msgspec
import pytest

from rivven.audit.chain import Chain, Head
from rivven.audit.cluster_trail_list import ListedTrail, parse_listed_trail
from rivven.audit.events import AuditEvent
from rivven.audit.signing import load_signer, new_secret
from rivven_cli.audit import follow as audit_follow
from rivven_cli.main import run


class Trail:
    def __init__(self, directory, *seconds):
        directory.mkdir(parents=True)
        self.signer = load_signer(new_secret())
        self.directory, self.log, self.chain = directory, directory / "audit.log", Chain(Head())
        self.add(*seconds)
        self.log.with_name("signing.pub").write_bytes(self.signer.public_pem)

    def add(self, *seconds):
        with self.log.open("ab") as file:
            for second in seconds:
                event = AuditEvent("acl_change", "create", f"topic:{second}", signed=True)
                file.write(self.chain.append(event, second * 1000, self.signer.sign).data + b"\n")


@pytest.fixture
def trails(tmp_path):
    return Trail(tmp_path / "one", 1, 4, 5), Trail(tmp_path / "two", 2, 3, 6)


@pytest.fixture
def audit(capsys):
    def typed(*words, code=0):
        assert run(["audit", *map(str, words)]) == code
        return capsys.readouterr()

    return typed


def seconds(said):
    return [int(json.loads(line)["resource"][6:]) for line in said.out.splitlines()]


def test_audit_search_tail_and_export_merge_several_trails_by_time(trails, audit):
    folders = [trail.directory for trail in trails]
    assert seconds(audit("search", *folders, "-o", "json", "--limit", 3)) == [1, 2, 3]
    assert seconds(audit("tail", *folders, "-o", "json", "-n", 3)) == [4, 5, 6]
    exported = audit("export", *folders)
    assert seconds(exported) == [1, 2, 3, 4, 5, 6]
    assert json.loads(exported.out.splitlines()[1])["trail"] == str(trails[1].log)
    assert audit("export", folders[0]).out == trails[0].log.read_text()


def test_audit_trail_keeps_its_order_when_its_clock_was_set_back(trails, audit):
    trails[0].add(0)
    found = seconds(audit("export", *(trail.directory for trail in trails)))
    assert found.index(5) < found.index(0)


def test_audit_follow_covers_the_trails_of_all_nodes(trails, audit, monkeypatch):
    steps = [lambda: (trails[0].add(8), trails[1].add(7, 9)), lambda: trails[0].add(10)]

    def sleep(_seconds):
        if not steps:
            raise KeyboardInterrupt
        steps.pop(0)()

    monkeypatch.setattr(audit_follow.time, "sleep", sleep)
    said = audit("tail", *(trail.directory for trail in trails), "-f", "-n", 1, "-o", "json", code=130)
    assert seconds(said) == [6, 7, 8, 9, 10]


def test_audit_verify_checks_each_nodes_chain_separately(trails, audit):
    def verdicts(*more, code):
        said = audit("verify", *(trail.directory for trail in trails), "-o", "json", *more, code=code)
        return [trail["intact"] for trail in json.loads(said.out)["trails"]]

    heads = [f"--head={trail.chain.head.hash}" for trail in trails]
    assert verdicts(*heads, code=0) == [True, True]
    assert verdicts(*heads, f"--head={'0' * 63}1", code=7) == [False, False]
    trails[1].log.write_bytes(trails[1].log.read_bytes().replace(b"topic:3", b"topic:7"))
    assert verdicts(code=7) == [True, False]
    assert "was changed" in audit("verify", *(trail.directory for trail in trails), code=7).out


def test_audit_verify_without_a_key_calls_no_trail_intact(trails, audit):
    one, two = (trail.directory for trail in trails)
    key = (one / "signing.pub").rename(one.parent / "kept.pub")
    said = audit("verify", one, code=10)
    assert said.out.split()[:3] == ["intact:", "not", "checked"] and "--key" in said.err
    both = json.loads(audit("verify", one, two, "-o", "json", code=10).out)
    assert [both["intact"], *(trail["intact"] for trail in both["trails"])] == [None, None, True]
    audit("report", one, code=10)
    audit("verify", one, "--key", key)

    trails[0].log.write_bytes(trails[0].log.read_bytes().replace(b"topic:4", b"topic:7"))
    assert json.loads(audit("verify", one, "-o", "json", code=7).out)["intact"] is False


@pytest.mark.parametrize("command", ["verify", "report"])
def test_trail_whose_key_was_rotated_verifies_with_its_keys_oldest_first(trails, audit, tmp_path, command):
    trail, old, new = trails[0], tmp_path / "old.pub", tmp_path / "new.pub"
    old.write_bytes(trail.signer.public_pem.rstrip())
    trail.signer = load_signer(new_secret())
    new.write_bytes(trail.signer.public_pem)
    trail.add(7)
    audit(command, trail.directory, "--key", old, "--key", new)
    for keys in (old,), (new,), (new, old):
        audit(command, trail.directory, *(f"--key={key}" for key in keys), code=7)
    audit(command, trail.directory, trails[1].directory, *[f"--key={old}"] * 3, code=2)


def test_audit_verify_takes_its_heads_from_a_syslog_servers_file(trails, audit, tmp_path):
    one, two = trails
    one.add(*range(10, 130))
    lines = [line for trail in trails for line in trail.log.read_text().splitlines()]
    received = tmp_path / "auth.log"
    received.write_text("".join(f"rivven: {line}\nsshd: key {'a' * 64}\n" for line in lines))
    audit("verify", one.directory, two.directory, "--head", received)
    two.log.write_text(lines[-3] + "\n")
    said = audit("verify", one.directory, two.directory, "--head", received, code=7)
    assert json.loads(lines[-1])["previous"] in said.out


def test_audit_verify_and_export_accept_one_chain_split_over_two_directories(trails, audit, tmp_path):
    one, archived = trails[0], tmp_path / "archived.log"
    one.log.rename(archived)
    one.add(7)
    report = json.loads(audit("verify", one.directory, archived, "-o", "json").out)
    assert (report["files"], report["lines"], report["findings"]) == (2, 4, [])
    assert seconds(audit("export", one.directory, trails[1].directory, archived)) == list(range(1, 8))


def test_audit_commands_do_not_silently_omit_the_trails_of_additional_processes(tmp_path, audit):
    first, further = Trail(tmp_path / "audit", 1), Trail(tmp_path / "processes/1001/audit", 2)
    assert str(further.log) in audit("search", first.directory).err
    assert not audit("search", first.directory, further.directory).err


def test_audit_verify_reads_the_rotated_files_after_a_kill_within_a_rotation(trails, audit):
    trail = trails[0]
    trail.log.rename(f"{trail.log}.{0:020d}")
    trail.log.with_name("next-audit.log").touch()
    assert audit("verify", trail.directory, "--head", trail.chain.head.hash).err == ""
    assert seconds(audit("search", trail.directory, "-o", "json")) == [1, 4, 5]
    audit("verify", trail.directory, "--head", "0" * 64, code=7)


def test_deleted_audit_log_is_neither_verified_nor_saved(trails, audit, tmp_path):
    trail, rotated = trails[0], f"{trails[0].log}.{0:020d}"
    trail.log.rename(rotated)
    trail.add(7)
    trail.log.unlink()
    trail.log.with_name("signing.pub").touch()
    saving = ("save", tmp_path / "saved", "--from")
    for words in ("verify",), saving:
        assert "may have been removed" in audit(*words, trail.directory, code=13).err
    assert seconds(audit("search", rotated, "-o", "json")) == [1, 4, 5]


def test_saved_trail_whose_log_was_deleted_is_not_passed_over(tmp_path, audit):
    Trail(tmp_path / "node-1-1", 1)
    other = Trail(tmp_path / "node-2-2", 2)
    other.log.rename(other.log.with_name("audit.trails.json"))
    assert str(other.log) in audit("verify", tmp_path, code=13).err


def test_audit_save_takes_no_path_from_the_server():
    item = msgspec.structs.asdict(ListedTrail(1, 1 << 32))
    assert parse_listed_trail(item | {"unsaved": ""}).node == 1
    with pytest.raises(ValueError, match="node"):
        parse_listed_trail(item | {"node": "1-1/../../elsewhere"})
