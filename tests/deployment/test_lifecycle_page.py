"""One deployment lives through the production page and lifecycle.md, while an application writes."""

from __future__ import annotations

import json
import re
import shlex
import sys
import time
from datetime import datetime
from functools import partial
from pathlib import Path

import pytest
import yaml
from cryptography import x509

from rivven_cli.exits import Exit
from tests.architecture.source import ROOT
from tests.deployment.programs import required
from tests.deployment.root_sandbox import (
    DESK,
    HOSTS,
    OPERATOR,
    S3_ENDPOINT,
    SERVER,
    Sandbox,
    install_lines,
    needs_root,
)
from tests.dev.runbook import blocks
from tests.dev.transcript import parse_steps
from tests.shipped import waiting

PRODUCTION, PAGE = ROOT / "docs/start/production.md", ROOT / "docs/operate/lifecycle.md"
JOBS = RESTORE, GROW, ADD, REPLACE, RENEW, ROTATE = (
    "Restore a single node",
    "Grow from one node",
    "Add a node",
    "Replace a node",
    "Renew the certificates",
    "Rotate the secret",
)
KEEP, REHEARSE = "Keep these elsewhere", "Rehearse a restore"
EDIT = "  # The auditors have asked for a month.\n  log.retention.hours: 720\n"

until = partial(waiting.until, seconds=120)


def section(page, heading):
    return "".join(text for language, text in blocks(page, heading) if language == "console")


@pytest.mark.parametrize("job", JOBS)
def test_a_job_takes_at_most_three_commands_apart_from_installing(job):
    installs = r"install_node \d \S+|for node in [\d ]+; do install_node \S+ \S+; done"
    commands = [step.command for step in parse_steps(section(PAGE, job))]
    others = [command for command in commands if not re.fullmatch(installs, command)]
    assert 1 <= len(others) <= 3
    assert all(re.fullmatch(r"rivven [^;|]+", command) and "&&" not in command for command in others)


def test_every_code_block_of_the_lifecycle_page_is_typed():
    fences = re.findall(r"^```\w+$", PAGE.read_text(), re.MULTILINE)
    assert fences == ["```sh"] + ["```console"] * sum(len(blocks(PAGE, job)) for job in JOBS)


class Application:
    """Runs `orders_app.py` on the administrator's machine, with the client file of the production page."""

    def __init__(self, sandbox, name):
        self.sandbox, self.notes = sandbox, sandbox.files(DESK) / f"srv/{name}.acknowledged"
        program = (
            f"{sys.executable} -P {Path(__file__).with_name('orders_app.py')} orders-app.properties {name}"
        )
        self.pid = int(sandbox.run(DESK, f"{program} >{name}.acknowledged 2>{name}.errors & echo $!"))
        self.writes()

    def acknowledged(self):
        """The time of each record's acknowledgement."""
        lines = self.notes.read_text().split("\n")[:-1] if self.notes.exists() else []
        return {record: float(at) for record, at in map(str.split, lines)}

    def writes(self):
        before = len(self.acknowledged())
        until(lambda: len(self.acknowledged()) >= before + 5)

    def stop(self):
        self.sandbox.run(DESK, f"kill {self.pid}; while [ -e /proc/{self.pid} ]; do sleep 0.05; done")


def do_job(sandbox, job, then=""):
    [(_, install_node)] = blocks(PAGE, "Install a folder")
    typed = re.sub(r"(--backup 's3:[^']+)", rf"\1&endpoint={S3_ENDPOINT}", section(PAGE, job))
    definition = f"$ . /dev/stdin <<'END'\n{install_node}END\n"
    return sandbox.types(DESK, definition, typed + then, "$ rm -r rivven-setup/node-*\n")


def ask(sandbox, command):
    return json.loads(sandbox.run(DESK, f"rivven {command} -o json"))


def wait_until_healthy(sandbox):
    """Returns the status. Five minutes after its return a node leads again, and has groups to load."""

    def is_healthy():
        status.update(ask(sandbox, "cluster status"))
        return status["healthy"]

    status = {}
    until(is_healthy, why=lambda: status["findings"])
    return status


def stored_records(sandbox):
    return sandbox.run(DESK, "rivven consume orders --from-beginning --exit-at-end").splitlines()


def read_config(sandbox, host):
    return (sandbox.files(host) / "etc/rivven/rivven.yaml").read_text()


def backup_is_complete_until(sandbox):
    return (ask(sandbox, "remote status")["complete_ms"] or 0) / 1000


def live_the_first_day(sandbox):
    sandbox.run(SERVER, install_lines())
    for heading in ("Set up one node", "Connect an application", "Back up"):
        sandbox.types(SERVER, section(PRODUCTION, heading))
    sandbox.types(DESK, section(PRODUCTION, KEEP))
    until(lambda: backup_is_complete_until(sandbox))
    sandbox.types(DESK, section(PRODUCTION, REHEARSE))
    sandbox.run(DESK, "rm -r rivven-setup/node-*")  # The checklist.
    for file in ("orders-app.properties", "orders-app.properties.ca.crt"):
        sandbox.run(DESK, f"scp {SERVER}:{file} .")


def edit_configuration(sandbox):
    """The backup's interval is short enough for uploads to run during the jobs."""
    text = read_config(sandbox, SERVER).replace("  log.retention.hours: 168\n", EDIT)
    text = re.sub(r"( +)backup: true\n", r"\g<0>\1backup_interval: 60\n", text)
    (sandbox.files(SERVER) / "etc/rivven/rivven.yaml").write_text(text)
    save_again(sandbox)


def save_again(sandbox):
    (_, save_copies), _ = blocks(PRODUCTION, KEEP)
    sandbox.types(DESK, "$ rm -r saved-config saved-keyrings\n", save_copies)


def back_up_every_two_seconds(sandbox):
    """This edit is lost with the node. On a busy machine, moto cannot serve four nodes at that rate."""
    text = read_config(sandbox, SERVER).replace("backup_interval: 60\n", "backup_interval: 2\n")
    (sandbox.files(SERVER) / "etc/rivven/rivven.yaml").write_text(text)
    sandbox.run(SERVER, "sudo systemctl restart rivven")


def lose_and_restore_node(sandbox):
    """Returns the records that the restored node has."""
    application = Application(sandbox, "before")
    latest = max(application.acknowledged().values())
    until(lambda: backup_is_complete_until(sandbox) > latest + 1)  # The restore prints whole seconds.
    sandbox.run(DESK, f"sudo destroy {SERVER}")
    application.stop()
    [printed] = re.findall(r"complete until (\S+Z)", do_job(sandbox, RESTORE))
    complete_until = datetime.fromisoformat(printed).timestamp()
    promised = {record for record, at in application.acknowledged().items() if at <= complete_until}
    restored = set(stored_records(sandbox))
    assert len(promised) >= 5 and promised | {"first order"} <= restored
    return restored


def assert_empty_first_node_founds_nothing(sandbox):
    sandbox.run(
        f"root@{SERVER}",
        "systemctl kill --signal KILL rivven; rm -r /var/lib/rivven/data/* /var/lib/rivven-keys/*",
    )
    until(lambda: ask(sandbox, "cluster status")["nodes"][0]["state"] == "down")
    before = len(sandbox.journal(SERVER))
    sandbox.types(SERVER, "$ sudo systemctl start rivven  # exits with 1\n")
    assert "rivven cluster replace 1" in sandbox.journal(SERVER)[before:]
    assert '"event": "ready"' not in sandbox.journal(SERVER)[before:]


def served_certificate(sandbox, host):
    fetch = f"import ssl; print(ssl.get_server_certificate(('{host}', 9093)))"
    return x509.load_pem_x509_certificate(
        sandbox.run(DESK, f"{sys.executable} -c {shlex.quote(fetch)}").encode()
    )


def renew_certificates(sandbox):
    before = {host: served_certificate(sandbox, host) for host in HOSTS}
    do_job(sandbox, RENEW)
    for host, old in before.items():
        new = served_certificate(sandbox, host)
        assert new.public_key() != old.public_key() and new.not_valid_after_utc > old.not_valid_after_utc


def secrets_in_use(sandbox):
    references = {host: yaml.safe_load(read_config(sandbox, host))["cluster"]["secret"] for host in HOSTS}
    return {
        sandbox.run(host, f"sudo cat {file.removeprefix('file:')}").strip()
        for host, file in references.items()
    }


def rotate_secret(sandbox):
    [old] = secrets_in_use(sandbox)
    do_job(sandbox, ROTATE, then="$ rivven setup --rotate-secret\n...\n... is complete: ...\n")
    [new] = secrets_in_use(sandbox)
    assert new != old
    for name, secret in (("old", old), ("new", new)):
        sandbox.run(DESK, f"umask 077; echo {shlex.quote(secret)} > /var/tmp/{name}")
    sandbox.run(DESK, "rivven cluster check-secret --uses /var/tmp/new --refuses /var/tmp/old")
    for host in HOSTS:
        sandbox.types(host, f"$ sudo grep -rlF -e {shlex.quote(old)} /etc /srv  # exits with 1\n")


@pytest.mark.slow
@pytest.mark.cluster
@pytest.mark.timeout(1500)
@needs_root
def test_deployment_is_restored_grown_replaced_renewed_and_rotated_without_a_lost_record(tmp_path):
    required("kcat")
    with Sandbox(tmp_path, OPERATOR) as sandbox:
        live_the_first_day(sandbox)
        cluster_id = ask(sandbox, "cluster status")["cluster_id"]
        edit_configuration(sandbox)
        back_up_every_two_seconds(sandbox)
        restored = lose_and_restore_node(sandbox)

        application = Application(sandbox, "after")
        sandbox.start_s3()
        credentials = "[default]\naws_access_key_id = test\naws_secret_access_key = test"
        sandbox.run(DESK, f"umask 077; echo '{credentials}' > s3-credentials")
        do_job(sandbox, GROW)
        sandbox.run(
            SERVER, "sudo umount /mnt/backup"
        )  # From here on, the restored records are in the bucket only.
        application.writes()
        do_job(sandbox, ADD)
        application.writes()

        assert_empty_first_node_founds_nothing(sandbox)
        application.writes()
        do_job(sandbox, REPLACE)
        application.writes()
        renew_certificates(sandbox)
        application.writes()
        rotate_secret(sandbox)
        application.writes()
        application.stop()

        records = stored_records(sandbox)
        assert restored | application.acknowledged().keys() <= set(records)
        assert len(set(records)) == len(records)
        status = wait_until_healthy(sandbox)
        assert status["cluster_id"] == cluster_id
        assert all(node["copies"] for node in status["nodes"]) and len(status["nodes"]) == 4
        assert {len(row["replicas"]) for row in ask(sandbox, "topic describe orders")["partitions"]} == {3}
        sandbox.run(DESK, "rivven remote verify")
        for host in HOSTS:
            assert EDIT in read_config(sandbox, host)

        # The profile and a new client file do not depend on the first node.
        sandbox.run(HOSTS[0], "sudo systemctl stop rivven")
        sandbox.run(DESK, "rivven user create later --generate --client-file later.properties")
        sandbox.run(DESK, "kcat -F later.properties -L -m 60")


def wait_for_backup(sandbox):
    now = time.time()
    until(lambda: backup_is_complete_until(sandbox) > now)


def unsaved_keyrings(sandbox, given):
    """Returns the files of which a rehearsal with `--keyring` warns. It succeeds with the node's own."""
    command = "rivven cluster restore --rehearse --dry-run --config /etc/rivven/rivven.yaml"
    options = " --data-dir /var/tmp/trial" + "".join(f" --keyring {file}" for file in given)
    printed = sandbox.run(SERVER, f"sudo -u rivven env -C / /opt/rivven/bin/{command}{options} 2>&1")
    [files] = re.findall(r"save a copy of (.*)", printed)
    return files.split(", ")


def refused_rehearsal(sandbox):
    """Returns the keyring files that the guide's rehearsal misses."""
    *preparing, restoring, cleaning = (step.command for step in parse_steps(section(PRODUCTION, REHEARSE)))
    commands = [*preparing, f"{restoring}  # exits with {Exit.KEYS:d}", cleaning]
    printed = sandbox.types(DESK, *(f"$ {command}\n" for command in commands))
    return re.findall(r"(/\S+/keyring) of node", printed)


@pytest.mark.slow
@pytest.mark.cluster
@pytest.mark.timeout(900)
@needs_root
def test_what_the_production_page_saves_restores_three_processes_and_its_rehearsal_needs_each_file(tmp_path):
    required("kcat")
    keyrings = ["keyring", "processes/1001/keyring", "processes/2001/keyring"]
    on_the_node = [f"/var/lib/rivven-keys/{each}" for each in keyrings]
    topics = [f"topic-{number}" for number in range(4)]
    (_, processes), (_, start), *_ = blocks(ROOT / "docs/operate/processes.md", "Start")
    with Sandbox(tmp_path, OPERATOR) as sandbox:
        live_the_first_day(sandbox)
        with (sandbox.files(SERVER) / "etc/rivven/rivven.yaml").open("a") as config:
            config.write(processes)
        edit_configuration(sandbox)
        back_up_every_two_seconds(sandbox)
        assert all(f"created the keyring {each};" in sandbox.journal(SERVER) for each in on_the_node)
        assert "setup --add" not in sandbox.run(DESK, "rivven cluster status --wait")
        wait_for_backup(sandbox)
        # No topic needs the new keyrings yet, but the next one will.
        assert refused_rehearsal(sandbox) == on_the_node[1:]

        sandbox.run(DESK, start.splitlines()[-1])
        for topic in topics:
            sandbox.run(DESK, f"rivven topic create {topic} --partitions 1; rivven produce {topic} {topic}")
        wait_for_backup(sandbox)
        assert unsaved_keyrings(sandbox, given=on_the_node[:2]) == on_the_node[2:]
        save_again(sandbox)
        for keyring, original in zip(keyrings, on_the_node, strict=True):
            saved = f"saved-keyrings/{SERVER}/{keyring}"
            sandbox.run(DESK, f"mv {saved} aside")
            assert refused_rehearsal(sandbox) == [original]
            sandbox.run(DESK, f"mv aside {saved}")
        sandbox.types(DESK, section(PRODUCTION, REHEARSE).replace("2 topics", "6 topics"))

        sandbox.run(DESK, f"sudo destroy {SERVER}")
        [(_, install_node)] = blocks(PAGE, "Install a folder")
        restore = section(PAGE, RESTORE).replace("2 topics", "6 topics")
        printed = sandbox.types(DESK, f"$ . /dev/stdin <<'END'\n{install_node}END\n", restore)
        assert f"created the keyring {on_the_node[0]}" in printed
        assert stored_records(sandbox) == ["first order"]
        for topic in topics:
            assert sandbox.run(DESK, f"rivven consume {topic} --from-beginning --exit-at-end") == f"{topic}\n"

        # The restored processes have new keyrings, but the saved ones go on opening the backup.
        sandbox.run(DESK, "rivven topic create later --partitions 3; rivven produce later one")
        wait_for_backup(sandbox)
        sandbox.types(DESK, section(PRODUCTION, REHEARSE).replace("2 topics", "7 topics"))
