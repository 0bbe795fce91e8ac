"""The folders that the later jobs of `rivven setup` write, for the files that 0.7.0 wrote.

The nodes' status is given. `tests/deployment/test_setup_jobs.py` asks real nodes.
"""

import os
import shutil
import socket
from datetime import timedelta
from pathlib import Path

import pytest

from rivven.config.load import load
from rivven.peers.secret import Secret
from rivven.tls import pki
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.setup.job import read_job
from rivven_cli.setup.secret_rotation import find_step
from rivven_cli.tls.key_files import read_certificate
from rivven_client.profile import profiles_path, read_profile
from tests.architecture.source import ROOT
from tests.cli.in_process import run_command

pytestmark = pytest.mark.medium

RELEASED = ROOT / "tests/golden/released/409de0c4-setup"
CLUSTER = "A" * 22
HOSTS = [f"broker-{node}.example.com" for node in (1, 2, 3)]
ADD = "setup --add d.example.com --from saved"


@pytest.fixture(autouse=True)
def status(private_path, monkeypatch):
    monkeypatch.chdir(private_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(private_path / "config"))
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: [])
    found = {"cluster_id": CLUSTER, "quorum": True}
    monkeypatch.setattr("rivven_cli.setup.deployment.fetch_status", lambda _: found)
    return found


def rivven(line, code=Exit.OK):
    return run_command(line.split(), code)


def refusal(line, code=Exit.REFUSED):
    def all_files():
        return {path: path.is_file() and path.read_bytes() for path in Path().rglob("*")}

    before = all_files()
    printed = rivven(line, code)
    assert all_files() == before
    return printed.err


def set_up(hosts, node, released):
    """Leaves what the checklist leaves, and a node's /etc/rivven as `saved`."""
    rivven(f"setup {' '.join(hosts)}")
    Path(f"rivven-setup/node-{node}/etc").rename("saved")
    shutil.copy(RELEASED / released, "saved/rivven.yaml")
    for folder in Path("rivven-setup").glob("node-*"):
        shutil.rmtree(folder)


def node_info(node_id, host, secret=None):
    found = {"id": node_id, "state": "up", "clients": {}, "secret_ids": None}
    if secret is not None:
        found["clients"] = {"clients": f"{host}:9093"}
        found |= {
            "address": f"{host}:9393",
            "admin": f"https://{host}:9094",
            "secret_ids": [Secret(secret).id],
        }
    return found


@pytest.fixture
def single(status):
    set_up(["broker.example.com"], 1, "single.yaml")
    status.update(clustered=False, nodes=[node_info(1, "broker.example.com")])


@pytest.fixture
def three(status):
    set_up(HOSTS, 2, "node-2-of-3.yaml")
    secret = Path("saved/secret-a").read_text()
    status.update(clustered=True, nodes=[node_info(n, host, secret) for n, host in enumerate(HOSTS, start=1)])


def edit(old, new):
    file = Path("saved/rivven.yaml")
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


def config_of(node):
    return load(Path(f"rivven-setup/node-{node}/etc/rivven.yaml"), {})


def job_of(node):
    return read_job(Path(f"rivven-setup/node-{node}"))


def servers():
    profile = read_profile(profiles_path(os.environ), "production", {})
    hosts = profile.servers.replace(":9093", "").split(",")
    assert profile.admin_url == ",".join(f"https://{host}:9094" for host in hosts)
    return hosts


@pytest.mark.usefixtures("three")
def test_added_node_inherits_settings_and_named_files_but_no_key():
    edit("num.partitions: 3", "num.partitions: 7  # Agreed with billing.")
    edit("secret-a", "ours")
    edit(
        "[User:admin]", "[User:admin]\n  cedar: {policy_dir: /etc/rivven/policies, schema_path: /srv/schema}"
    )
    edit("[User:admin]", "[User:admin]\n  authorizers: [acl, cedar]")
    Path("saved/secret-a").rename("saved/ours")
    Path("saved/policies").mkdir()
    Path("saved/policies/all.cedar").write_text("// None yet.")
    Path("saved/keyring").write_text("a saved keyring")
    warnings = rivven(ADD).err
    assert "/srv/schema" in warnings and "keyring" in warnings
    etc = Path("rivven-setup/node-4/etc")
    names = {str(path.relative_to(etc)) for path in etc.rglob("*") if path.is_file()}
    assert names == {"rivven.yaml", "users.yaml", "secret-a", "cluster-id", "policies/all.cedar"} | {
        "tls/server.crt",
        "tls/server.key",
    }
    assert (etc / "secret-a").read_text() == Path("saved/ours").read_text()
    assert (etc / "tls/server.key").read_text() != Path("saved/tls/server.key").read_text()
    assert not [path for path in Path("rivven-setup/node-4").rglob("*") if path.stat().st_mode & 0o077]
    text, config = (etc / "rivven.yaml").read_text(), config_of(4)
    assert text.startswith("# Node 4 on d.example.com,") and "7  # Agreed with billing." in text
    assert (config.node.id, config.listeners[0].advertised) == (4, "d.example.com:9093")
    assert config.cluster.join == [f"{host}:9393" for host in (*HOSTS, "d.example.com")]
    certificate = read_certificate(etc / "tls/server.crt")
    assert [name.value for name in pki.alternative_names(certificate)] == ["d.example.com"]
    assert certificate.not_valid_after_utc - certificate.not_valid_before_utc >= timedelta(days=365)
    assert servers() == [*HOSTS, "d.example.com"]


@pytest.mark.usefixtures("three")
@pytest.mark.parametrize(
    ("job", "node", "host"),
    [("--add d.example.com", 4, "d.example.com"), ("--replace 3", 3, HOSTS[2]), ("--replace 2", 2, HOSTS[1])],
)
def test_new_certificate_keeps_the_names_that_clients_use_and_warns_of_the_others(job, node, host):
    shared = {"bootstrap.example.com", "192.0.2.80"}
    of_the_source = {"broker-2.internal", "192.0.2.2", "*.example.org"}
    options = " ".join(f"--san {name}" for name in (*HOSTS[:2], *shared, *of_the_source))
    rivven(f"tls issue --dir rivven-setup/pki --cn wide {options}")
    shutil.copy("rivven-setup/pki/wide.crt", "saved/tls/server.crt")
    edit(
        "\nlisteners:", "\nrest: {bind: '127.0.0.1:8082', names: [192.0.2.80, proxy.example.com]}\nlisteners:"
    )

    warnings = rivven(f"setup {job} --from saved").err
    certificate = read_certificate(Path(f"rivven-setup/node-{node}/etc/tls/server.crt"))
    names = {str(name.value) for name in pki.alternative_names(certificate)}
    left_out = set() if node == 2 else of_the_source
    assert names == {host, *shared, *of_the_source} - left_out
    assert {name for name in shared | of_the_source if name in warnings} == left_out


@pytest.mark.usefixtures("single")
def test_repeated_growth_keeps_the_ids_and_the_secret_of_folders_that_may_be_installed(status):
    line = "setup --add b.example.com c.example.com --from saved"
    rivven(line)
    first = [job_of(node).membership for node in (1, 2, 3)]
    assert first[0].join[0] == "broker.example.com:9393"
    assert sorted(path.name for path in Path("rivven-setup/node-1").iterdir()) == ["install.sh", "job.json"]
    rivven(line)
    assert [job_of(node).membership for node in (1, 2, 3)] == first
    [secret] = first[0].secrets
    joined = [node_info(1, "broker.example.com", secret), node_info(3, "c.example.com", secret)]
    status.update(clustered=True, nodes=joined)
    assert "c.example.com is node 3 already" in rivven(line).out
    assert job_of(2).membership == first[1]
    assert servers() == ["broker.example.com", "b.example.com", "c.example.com"]


@pytest.mark.usefixtures("three")
def test_replaced_first_node_founds_nothing_and_keeps_its_rack(status):
    edit("  id: 2\n", "  id: 2\n  rack: west\n")
    status["nodes"][0] |= {"state": "down", "rack": "east", "secret_ids": None}
    assert "is node 3" in refusal("setup --replace 1 broker-3.example.com --from saved")
    refusal("setup --replace 7 --from saved", Exit.NOT_FOUND)
    rivven("setup --replace 1 fd00::1 --from saved")
    config = config_of(1)
    assert (config.node.rack, config.cluster.found) == ("east", False)
    assert config.node.cluster_id_file == Path("/etc/rivven/cluster-id")
    assert Path("rivven-setup/node-1/etc/cluster-id").read_text() == f"{CLUSTER}\n"
    assert (config.listeners[0].bind, config.cluster.listener.bind) == (":9093", ":9393")
    assert servers() == ["[fd00::1]", *HOSTS[1:]]


@pytest.mark.usefixtures("three")
@pytest.mark.parametrize(
    ("old", "new", "named"),
    [
        ("  id: 2\n", "  id: 2\n  rack: west\n", "node.rack"),
        ("  found: true", "  tls: {cert_path: /a, key_path: /b, ca_path: /c}", "cluster.tls"),
        ("key_source: file", "key_source: kms\n    kms: {key_id: alias/two}", "kms.key_id"),
        (
            "\nserver:",
            "  - {name: other, bind: '0.0.0.0:9', advertised: 'two:9', protocol: sasl_ssl}\nserver:",
            "listeners.1.advertised",
        ),
    ],
)
def test_what_belongs_to_one_machine_is_not_inherited(old, new, named):
    edit(old, new)
    assert named in refusal(ADD)


@pytest.mark.usefixtures("three")
def test_new_node_gets_the_given_rack_and_provider_key():
    edit("key_source: file", "key_source: kms\n    kms: {key_id: alias/two}")
    rivven(f"{ADD} --rack north --provider-key alias/four")
    assert (config_of(4).node.rack, config_of(4).storage.encryption.kms.key_id) == ("north", "alias/four")


@pytest.mark.usefixtures("three")
def test_jobs_refuse_another_ca_an_outdated_source_and_a_foreign_folder():
    rivven("tls init-ca --cn Other --dir other")
    assert "not this deployment's CA" in refusal(f"{ADD} --pki other", Exit.CONFIG)
    Path("rivven-setup/pki").rename("moved")
    assert "--pki" in refusal(ADD, Exit.CONFIG)
    Path("rivven-setup/node-4").mkdir()
    refusal(f"{ADD} --pki moved", Exit.EXISTS)
    assert "bucket" in refusal("setup --backup /mnt/backup")
    edit("\nstorage:\n", "\nstorage:\n  remote: {bucket: logs}\n")
    assert "s3://logs/" in refusal(f"{ADD} --pki moved --backup s3://other")
    Path("saved/secret-a").write_text(rivven("cluster secret").out)
    assert "outdated" in refusal(f"{ADD} --pki moved")


@pytest.mark.usefixtures("three")
def test_own_certificate_of_a_new_node_must_be_trusted_by_the_profile():
    rivven("tls init-ca --cn Other --dir other")
    own = "--certificate {0}/d.example.com.crt --key {0}/d.example.com.key --ca {0}/ca.crt"
    for folder in ("other", "rivven-setup/pki"):
        rivven(f"tls issue --cn d.example.com --dir {folder}")
    assert "first add the new CA" in refusal(f"{ADD} {own.format('other')}", Exit.CONFIG)
    rivven(f"{ADD} {own.format('rivven-setup/pki')}")
    key = Path("rivven-setup/node-4/etc/tls/server.key").read_text()
    assert key == Path("rivven-setup/pki/d.example.com.key").read_text()


@pytest.mark.usefixtures("three")
def test_corrected_host_replaces_the_mistyped_folder_with_a_warning():
    line = "setup --add {} e.example.com --from saved"
    rivven(line.format("typo.example.com"))
    assert "was for a new node on typo.example.com" in rivven(line.format("d.example.com")).err
    assert [job_of(node).host for node in (4, 5)] == ["d.example.com", "e.example.com"]
    assert "was for" not in rivven(line.format("d.example.com")).err


@pytest.mark.usefixtures("three")
def test_profile_keeps_its_comments():
    profiles = profiles_path(os.environ)
    profiles.write_text(profiles.read_text().replace("username: admin", "username: admin  # Ask Kim."))
    rivven(ADD)
    assert servers()[-1] == "d.example.com" and "# Ask Kim." in profiles.read_text()


@pytest.mark.usefixtures("three")
def test_corrected_backup_reaches_a_new_node_that_has_the_earlier_files():
    rivven(f"{ADD} --backup s3://corrected")
    assert job_of(4).backup.bucket == "corrected"


@pytest.mark.usefixtures("three")
def test_finished_rotation_stays_finished_until_its_folders_are_deleted(monkeypatch):
    ids = [B, A]

    def check(*_):
        return {"proven": True, "nodes": [{"id": node, "secret_ids": ids} for node in (1, 2, 3)]}

    monkeypatch.setattr("rivven_cli.setup.secret_rotation.wait_for_secret_check", check)
    assert "step 3" in rivven("setup --rotate-secret").out
    ids.remove(A)
    for _ in range(2):
        assert "is complete" in rivven("setup --rotate-secret").out
    for folder in Path("rivven-setup").glob("node-*"):
        shutil.rmtree(folder)
    assert "step 1" in rivven("setup --rotate-secret").out


@pytest.mark.usefixtures("single")
def test_restore_refuses_a_copy_from_before_the_growth():
    edit("\nstorage:\n", "\nstorage:\n  remote: {folder: /mnt/backup, backup: true}\n")
    rivven(f"{ADD} --backup s3://logs")
    assert "--replace" in refusal("setup --restore --from saved --keyring saved/users.yaml")


@pytest.mark.usefixtures("single")
def test_restore_leaves_a_certificate_elsewhere_to_the_operator():
    edit("/etc/rivven/tls/", "/etc/ssl/")
    warnings = rivven("setup --restore --from saved --keyring saved/users.yaml --backup /mnt/backup").err
    assert job_of(1).pair is None and "/etc/ssl/server.crt" in warnings


@pytest.mark.usefixtures("three")
def test_profile_that_leads_to_a_proxy_keeps_its_addresses():
    profiles = profiles_path(os.environ)
    profiles.write_text(profiles.read_text().replace("broker-", "proxy-"))
    rivven(ADD)
    assert servers() == [host.replace("broker-", "proxy-") for host in HOSTS]


@pytest.mark.usefixtures("single")
def test_single_node_is_restored_without_profile_or_ca_and_grows_only_into_a_bucket():
    Path("keyring").write_text("saved")
    restore = "setup --restore --from saved --keyring keyring"
    assert "has no backup" in refusal(restore)
    assert "--restore" in refusal("setup --replace 1 --from saved")
    edit("\nstorage:\n", "\nstorage:\n  remote: {folder: /mnt/backup, backup: true}\n")
    assert "--backup s3://" in refusal(ADD)
    refusal("setup --restore --from saved", Exit.USAGE)
    shutil.rmtree("config")
    Path("rivven-setup/pki").rename("moved")
    shutil.rmtree("rivven-setup")
    rivven(restore)
    assert (job_of(1).keyrings, job_of(1).pair) == ([b"saved"], None)
    Path("saved/tls/server.key").unlink()
    assert "--pki" in refusal(restore, Exit.CONFIG)
    rivven(f"{restore} --pki moved")
    assert job_of(1).pair is not None


@pytest.mark.usefixtures("single")
def test_restore_takes_every_keyring_below_a_folder_and_refuses_one_without_any():
    restore = "setup --restore --from saved --saved-keyrings keys --backup /mnt/backup"
    Path("keys/processes/1001").mkdir(parents=True)
    Path("keys/keyring.lock").touch()
    assert "--saved-keyrings" in refusal(restore, Exit.USAGE)
    Path("keys/keyring").write_text("first")
    Path("keys/processes/1001/keyring").write_text("second")
    rivven(restore)
    assert job_of(1).keyrings == [b"first", b"second"]
    Path("more").mkdir()
    Path("more/keyring").write_text("third")
    rivven(f"{restore} --saved-keyrings more")
    assert job_of(1).keyrings == [b"first", b"second", b"third"]


def test_first_day_writes_the_backup_and_says_what_to_keep():
    Path("aws").write_text("[ops]\naws_access_key_id = id\naws_secret_access_key = s%cret\n")
    printed = rivven("setup a b c --backup s3://logs/prod?region=eu-west-1 --backup-credentials aws")
    assert "/var/lib/rivven-keys/keyring" in printed.out
    remote = config_of(3).storage.remote
    assert (remote.location, remote.region, remote.backup) == ("s3://logs/prod/", "eu-west-1", True)
    name = remote.secret_access_key.path.relative_to("/etc/rivven")
    assert Path("rivven-setup/node-3/etc", name).read_text() == "s%cret\n"
    assert "bucket" in refusal("setup a b --backup /mnt/backup --out other --name other")


@pytest.mark.parametrize(
    "arguments",
    [
        "",
        "--renew --rotate-secret",
        "--renew a",
        "--renew --use",
        "--add a",
        "a --from saved",
        "--rotate-secret --backup off",
        "a --same-disk",
        "a --backup backup",
        "a --backup /tmp/backup",
        "a --backup /var/lib",
        "a --backup /mnt/%h",
        "a --backup s3://logs?regoin=eu",
        "a --backup s3://logs?endpoint=http://s3.example.com",
        "a --backup s3://logs --same-disk",
    ],
)
def test_options_that_do_not_fit_are_refused(arguments):
    refusal(f"setup {arguments}", Exit.USAGE)


def test_job_follows_the_typed_profile_and_no_other_connection_option():
    rivven("setup a.example.com")
    assert "staging" in refusal("--profile staging setup --renew", Exit.CONFIG)
    refusal("--admin-url https://b.example.com setup --renew", Exit.USAGE)


A, B, OTHER_B, BY_HAND = "fffaaaaaaaaaaaaa", "000bbbbbbbbbbbbb", "000ccccccccccccc", "123ddddddddddddd"


@pytest.mark.parametrize(
    ("members", "step"),
    [
        ([[A], [A]], (1, [A])),
        ([[A], [A, B]], (1, [A])),
        ([[A, OTHER_B], [A, B]], (1, [A])),
        ([[A, B], [A, B]], (2, [B, A])),
        ([[B, A], [A, B]], (2, [B, A])),
        ([[B, A], [B, A]], (3, [B])),
        ([[B], [B, A]], (3, [B])),
    ],
)
def test_rotation_goes_on_only_when_all_members_have_taken_a_step(members, step):
    assert find_step(dict(enumerate(members))) == step


@pytest.mark.parametrize("members", [[[A, BY_HAND]] * 2, [[A], [B, A]], [[A], [B]], [[A, B], [B]]])
def test_rotation_refuses_secrets_that_it_has_not_brought_about(members):
    with pytest.raises(CommandFailed, match="has not begun"):
        find_step(dict(enumerate(members)))
