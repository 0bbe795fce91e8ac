"""A node applies a job to the files that 0.7.0's `setup` wrote: again, after any interruption, or not at all.

`config check` is the real one. `tests/deployment/test_setup_jobs.py` has a real service, as root.
"""

import errno
import itertools
import json
import os
import shutil
import uuid
from pathlib import Path

import pytest
from msgspec import structs

from rivven.config.load import load
from rivven.peers.secret import Secret, new_secret, read_secrets
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.setup.applying import apply_folder
from rivven_cli.setup.certificates import Issuer
from rivven_cli.setup.job import Backup, Job, Membership, RotationStep, encode_job
from rivven_cli.setup.service import Service
from rivven_cli.setup.unit_files import allow_writes_to, update_unit
from tests.architecture.source import ROOT
from tests.cli.in_process import run_command, run_for_any_result

pytestmark = pytest.mark.medium

RELEASED = ROOT / "tests/golden/released/409de0c4-setup"
RELEASED_UNIT = ROOT / "tests/golden/released/1cd84a0e-setup/rivven.service"
CLUSTER = "A" * 22
OLD, NEW = new_secret(), new_secret()
OLD_ID, NEW_ID = Secret(OLD).id, Secret(NEW).id
STEPS = [
    RotationStep([OLD_ID], [OLD_ID, NEW_ID], NEW),
    RotationStep([OLD_ID, NEW_ID], [NEW_ID, OLD_ID]),
    RotationStep([NEW_ID, OLD_ID], [NEW_ID]),
]


class Node(Service):
    """A node's directories below `root`. It notes what systemd is asked, and the files at that time."""

    def __init__(self, root, *, clustered):
        self.root, self.etc, self.data_dir = root, root / "etc", root / "rivven/data"
        self.unit, self.scratch = root / "rivven.service", root
        shutil.copyfile(RELEASED_UNIT, self.unit)
        self.id, self.host = (2, "broker-2.example.com") if clustered else (1, "broker.example.com")
        self.loaded, self.verbs = None, []
        run_command(["setup", self.host, "--out", str(root / "out")])
        (root / "out/node-1/etc").rename(self.etc)
        text = (RELEASED / ("node-2-of-3.yaml" if clustered else "single.yaml")).read_text()
        self.file = self.etc / "rivven.yaml"
        self.file.write_text(text.replace("/etc/rivven", str(self.etc)).replace("/var/lib", str(root)))
        self.edit("num.partitions: 3", "num.partitions: 7  # Agreed with billing.")
        if clustered:
            self.edit("secret-a", "our.secret")
            self.write("our.secret", OLD)
        self.data_dir.mkdir(0o700, parents=True)
        identity = {"format": 1, "cluster_id": CLUSTER, "node_id": self.id, "directory_id": str(uuid.uuid4())}
        (self.data_dir / "identity.json").write_text(json.dumps(identity))
        (self.data_dir / "metadata.journal").touch()

    def edit(self, old, new):
        assert old in self.file.read_text()
        self.file.write_text(self.file.read_text().replace(old, new))

    def write(self, name, text):
        (self.etc / name).touch(0o600)
        (self.etc / name).write_text(text)

    @property
    def config(self):
        return load(self.file, {})

    def files(self):
        return {path: path.read_bytes() for path in self.etc.rglob("*") if path.is_file()}

    def job(self, **parts):
        return Job(self.host, self.id, CLUSTER, **parts)

    def renewal(self, pki="out/pki"):
        return self.job(pair=Issuer(self.root / pki, None, None).issue(0, self.host))

    def apply(self, job):
        (self.root / "job.json").write_bytes(encode_job(job))
        return apply_folder(self.root, self)

    def refusal(self, job, code=Exit.REFUSED):
        before = self.files(), list(self.verbs)
        with pytest.raises(CommandFailed) as raised:
            self.apply(job)
        assert (self.files(), self.verbs) == before
        assert raised.value.code == code, raised.value
        return raised.value.reason

    def state(self):
        return "active"

    def control(self, *words):
        self.step()
        self.verbs.append(words[-1])
        if words[-1] in ("restart", "reload"):
            self.loaded = self.file.read_bytes(), (self.etc / "tls/server.crt").read_bytes()

    def rivven(self, *words, **_):
        self.step()
        code, printed = run_for_any_result(list(map(str, words)))
        if code:
            raise CommandFailed(printed.err, "", code)
        return printed.out

    def can_prepare(self, folder):
        return True

    def hand_over(self, directory):
        pass

    def step(self):
        pass


@pytest.fixture(autouse=True)
def desk(private_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(private_path / "config"))
    monkeypatch.setattr("rivven_cli.setup.first_day.find_unresolved", lambda _: [])


@pytest.fixture
def single(private_path):
    return Node(private_path, clustered=False)


@pytest.fixture
def member(private_path):
    return Node(private_path, clustered=True)


def growth(node, secret=OLD):
    own = f"{node.host}:9393"
    return node.job(membership=Membership("0.0.0.0:9393", own, [own, "b.example.com:9393"], [secret]))


def backup(node):
    return node.job(backup=Backup(folder=str(node.root / "volume"), same_disk=True))


def assert_survives_interruptions(node, job, monkeypatch):
    """Stops the job before each of its effects in turn. A second run must end as an undisturbed one does."""
    saved = shutil.copytree(node.etc, node.root / f"saved-{job.written_ns}")
    node.apply(job)
    expected = node.files(), node.loaded
    assert node.loaded == (node.file.read_bytes(), (node.etc / "tls/server.crt").read_bytes())
    for last in itertools.count():
        shutil.rmtree(node.etc)
        shutil.copytree(saved, node.etc)
        node.loaded, effects = None, itertools.count()

        def step(last=last, effects=effects):
            if next(effects) == last:
                raise KeyboardInterrupt

        with monkeypatch.context() as patched:
            patched.setattr(node, "step", step)
            for owner, name in ((os, "replace"), (Path, "unlink")):
                real = getattr(owner, name)
                patched.setattr(owner, name, lambda *a, real=real, **k: step() or real(*a, **k))
            try:
                node.apply(job)
                break
            except KeyboardInterrupt:
                pass
        if node.config.cluster is not None:
            assert read_secrets(node.config.cluster), "the node would start with these files"
        node.apply(job)
        assert (node.files(), node.loaded) == expected, f"interrupted at effect {last}"
    assert last > 4
    assert "# Agreed with billing." in node.file.read_text()


@pytest.mark.slow
@pytest.mark.parametrize("make", [backup, Node.renewal, pytest.param(growth, marks=pytest.mark.cluster)])
def test_job_ends_in_the_same_state_after_any_interruption(single, make, monkeypatch):
    assert_survives_interruptions(single, make(single), monkeypatch)


@pytest.mark.slow
@pytest.mark.cluster
def test_rotation_survives_any_interruption_and_leaves_no_former_secret(member, monkeypatch):
    member.write("spare-copy", OLD)
    for step in STEPS:
        assert_survives_interruptions(member, member.job(rotation=step), monkeypatch)
        assert list(read_secrets(member.config.cluster)) == step.after
    assert not [path for path, content in member.files().items() if OLD.encode() in content]
    assert "restart" not in member.verbs


@pytest.mark.cluster
def test_rotation_refuses_a_step_out_of_order(member):
    first = member.job(rotation=STEPS[0])
    assert "outdated" in member.refusal(member.job(rotation=STEPS[1]))
    member.write("secret-a", "notes")
    assert "holds no cluster secret" in member.refusal(first, Exit.EXISTS)
    (member.etc / "secret-a").unlink()
    member.apply(first)
    assert "outdated" in member.refusal(member.job(rotation=STEPS[2]))
    member.apply(member.job(rotation=STEPS[1]))
    assert "outdated" in member.refusal(first)


@pytest.mark.cluster
def test_growth_keeps_the_region_and_restarts_once(single):
    single.edit("\nmetrics:", "\ncluster: {region: eu}\nmetrics:")
    job = growth(single)
    single.apply(job)
    single.apply(job)
    cluster = single.config.cluster
    assert (cluster.region, cluster.found, list(read_secrets(cluster))) == ("eu", False, [OLD_ID])
    assert single.config.node.cluster_id_file.read_text() == f"{CLUSTER}\n"
    assert single.verbs == ["restart", "start"]
    assert "another secret" in single.refusal(growth(single, NEW))


def test_node_refuses_the_folder_of_another_node_or_cluster(single):
    job = backup(single)
    assert "other.example.com" in single.refusal(structs.replace(job, host="other.example.com"))
    assert "node 2" in single.refusal(structs.replace(job, node_id=2))
    assert CLUSTER in single.refusal(structs.replace(job, cluster_id="B" * 22))
    assert "holds data" in single.refusal(structs.replace(job, is_new=True, keyrings=[b""]))
    shutil.rmtree(single.data_dir)
    assert "holds no data" in single.refusal(job, Exit.DATA_DIRECTORY)


def test_node_refuses_a_folder_of_a_later_version(single):
    fields = json.loads(encode_job(backup(single))) | {"paint": "blue"}
    assert "paint" in single.refusal(fields, Exit.CONFIG)


def test_backup_that_was_turned_off_keeps_its_place_and_refuses_the_older_folder(single):
    on = backup(single)
    single.apply(on)
    drop_in = single.root / "rivven.service.d/backup-folder.conf"
    assert f"ReadWritePaths=-{single.root}/volume\n" in drop_in.read_text()
    single.apply(single.job(backup=Backup()))
    remote = single.config.storage.remote
    assert (remote.folder, remote.backup, drop_in.exists()) == (single.root / "volume", False, True)
    assert "outdated" in single.refusal(on)
    assert "only copy" in single.refusal(single.job(backup=Backup(folder=str(single.root / "other"))))


def test_nothing_is_replaced_if_the_result_or_the_backup_folder_fails_its_check(single):
    other_key = structs.replace(single.renewal().pair, key=single.renewal().pair.key)
    assert "key" in single.refusal(single.job(pair=other_key), Exit.CONFIG)
    unmounted = single.job(backup=Backup(folder=str(single.root / "missing/volume")))
    assert "does not exist" in single.refusal(unmounted, Exit.STORAGE)


def test_renewal_refuses_to_drop_a_name_or_to_change_the_ca_of_an_unknown_cluster(single):
    run_command(["tls", "init-ca", "--cn", "Other", "--dir", str(single.root / "other")])
    foreign = structs.replace(single.renewal("other"), cluster_id=None, node_id=None)
    assert "Rivven CA" in single.refusal(foreign)
    wider = Issuer(single.root / "out/pki", None, None).issue(0, single.host, ["kafka.example.com"])
    single.apply(single.job(pair=wider))
    assert "kafka.example.com" in single.refusal(single.renewal())


def test_renewed_key_gets_the_passphrase_of_the_node(single):
    single.edit("# key_password:", "key_password:")
    single.write("tls/key-password", "open sesame")
    single.apply(single.renewal())
    assert "ENCRYPTED" in (single.etc / "tls/server.key").read_text()
    run_command(["config", "check", str(single.file)])


def test_first_day_folder_refuses_the_files_of_another_setup(single):
    """The node would otherwise start with a CA and a password that no profile has."""
    shutil.rmtree(single.data_dir)
    single.data_dir.mkdir(0o700)
    run_command(["setup", single.host, "--out", str(single.root / "again"), "--name", "again"])
    folder = single.root / "again/node-1"
    job = structs.replace(backup(single), cluster_id=None, is_new=True)
    (folder / "job.json").write_bytes(encode_job(job))
    with pytest.raises(CommandFailed, match="another setup"):
        apply_folder(folder, single)
    shutil.copy(folder / "etc/users.yaml", single.etc)
    assert "running" in apply_folder(folder, single)


def test_bucket_at_another_endpoint_must_have_this_cluster(single, monkeypatch):
    single.edit(
        "\nstorage:\n", "\nstorage:\n  remote: {bucket: logs, endpoint_url: 'https://a.example.com'}\n"
    )
    status = {"cluster_id": None}
    monkeypatch.setattr(single, "rivven", lambda *_, **__: json.dumps(status))
    job = single.job(backup=Backup(bucket="logs", endpoint="https://b.example.com"))
    assert "only copy" in single.refusal(job)
    status["cluster_id"] = CLUSTER
    single.apply(job)
    assert single.config.storage.remote.endpoint_url == "https://b.example.com"


def test_folder_in_the_configuration_adds_no_line_to_the_unit(single, monkeypatch):
    single.edit("\nstorage:\n", '\nstorage:\n  remote: {folder: "/mnt/a\\nUser=root", backup: true}\n')
    monkeypatch.setattr(single, "rivven", lambda *_, **__: "")
    single.apply(single.job(backup=Backup()))
    shutil.rmtree(single.data_dir)
    with pytest.raises(CommandFailed, match="plain path"):
        single.apply(single.job(is_new=True, keyrings=[]))
    assert not (single.root / "rivven.service.d").exists()


def test_root_runs_no_command_in_a_backup_folder_that_denies_it(single, monkeypatch):
    """As on NFS with `root_squash`, where even `stat` fails."""
    commands, real_stat = [], os.stat

    def stat(path, **options):
        if str(path).startswith(f"{single.root}/volume/"):
            raise PermissionError(errno.EACCES, "Permission denied")
        return real_stat(path, **options)

    monkeypatch.setattr(os, "stat", stat)
    monkeypatch.setattr(
        single, "rivven", lambda *words, as_root=False, **_: commands.append((words[1], as_root))
    )
    single.apply(backup(single))
    shutil.rmtree(single.data_dir)
    single.apply(single.job(is_new=True, keyrings=[]))
    assert set(commands) == {("check", False), ("init-folder", False), ("restore", False)}


@pytest.mark.parametrize(("folder", "is_named"), [("/mnt/backup", False), ("/usr/local/backup", True)])
def test_updated_unit_keeps_its_command_and_names_only_a_read_only_folder(single, folder, is_named):
    installed = RELEASED_UNIT.read_text().replace("/opt/rivven/bin", "/usr/bin")
    single.unit.write_text(installed)
    allow_writes_to(Path(folder), single)
    for _ in range(2):
        update_unit(single)
        assert "ProtectSystem=full" in single.unit.read_text() and single.command() == "/usr/bin/rivven"
        assert (single.root / "rivven.service.previous").read_text() == installed
        assert (single.root / "rivven.service.d/backup-folder.conf").exists() is is_named


def test_update_of_the_unit_warns_until_the_node_has_a_cluster_id_file(single, capsys):
    update_unit(single)
    assert "node.cluster_id_file" in capsys.readouterr().err
    single.edit("  id: 1\n", "  id: 1\n  cluster_id_file: /etc/rivven/cluster-id\n")
    update_unit(single)
    assert not capsys.readouterr().err


def test_edited_unit_is_updated_only_once_a_drop_in_has_the_edit(single):
    edit = "[Service]\nEnvironment=TOKEN=private\n"
    single.unit.write_text(RELEASED_UNIT.read_text() + edit)
    with pytest.raises(CommandFailed, match="Environment") as raised:
        update_unit(single)
    assert "private" not in raised.value.reason and edit in single.unit.read_text()
    drop_in = single.root / "rivven.service.d/override.conf"
    drop_in.parent.mkdir()
    drop_in.write_text(edit)
    update_unit(single)
    assert single.unit.read_text() == (ROOT / "deploy/rivven.service").read_text()
    assert drop_in.read_text() == edit


@pytest.mark.parametrize("head", ["ExecStart=\n", "[Unit]\nExecStart=\n", "[Service]\n"])
def test_unit_is_kept_while_systemd_would_ignore_or_refuse_the_drop_in(single, head):
    [shipped] = (line for line in RELEASED_UNIT.read_text().splitlines() if line.startswith("ExecStart="))
    own = shipped.replace("/var/lib/rivven/data", "\\\n  /srv/private")
    single.unit.write_text(RELEASED_UNIT.read_text().replace(shipped, own))
    drop_in = single.root / "rivven.service.d/override.conf"
    drop_in.parent.mkdir()
    drop_in.write_text(head + own)
    with pytest.raises(CommandFailed, match="ExecStart") as raised:
        update_unit(single)
    assert "/srv/private" not in raised.value.reason and own in single.unit.read_text()
    drop_in.write_text(f"[Service]\nExecStart=\n{own}")
    assert "is updated" in update_unit(single)
