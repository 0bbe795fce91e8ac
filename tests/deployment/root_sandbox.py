"""A sandbox of several hosts on which an operator types the manual's lines. Nothing reaches a network.

Each host has its own users, /etc, /var/lib, /mnt and home directory, and its own ports (`host_ports.c`).
`ssh` and `scp` lead from any host to any other. This installation stands in for the one that pip would make,
and `systemctl.py` for systemd. The single server has a volume at /mnt/backup, which outlives `destroy HOST`.

To type in it yourself, run `python -m tests.deployment.root_sandbox DIR`, and then `DIR/on HOST COMMAND`.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import signal
import struct
import subprocess
import sys
from pathlib import Path

import pytest

from tests.architecture.source import ROOT
from tests.deployment.programs import required, run
from tests.dev.runbook import blocks
from tests.dev.transcript import run_transcript
from tests.shipped.command import RIVVEN

needs_root = pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0,
    reason="installing a service, even in a sandbox, needs root on Linux",
)

SERVER, DESK = "broker.example.com", "desk.example.com"
"""The host of a single node, and the administrator's machine."""
HOSTS = [f"broker-{node}.example.com" for node in (1, 2, 3, 4)]
S3_ENDPOINT = "http://127.0.0.1:7000"
OPERATOR, _OPERATOR_ID = "ops", 1000
"""An account that may use `sudo`, but cannot log in as root."""

_IDS = {host: number for number, host in enumerate([*HOSTS, SERVER, DESK], start=1)}
_OF_EACH_HOST = "etc var/lib var/tmp run srv mnt"
_PATH = "/opt:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

# A host is a process that keeps its mounts. They are shared, so that a running service sees later ones.
# The setuid program behind `sudo` is on a mount that only the sandbox sees.
_BOOT = f"""
mkdir /privileged
mount -t tmpfs -o mode=750,gid={_OPERATOR_ID} none /privileged
install -m 4755 "$(command -v setpriv)" /privileged/setpriv
for host in {" ".join(_IDS)}; do
    unshare --mount --uts sh -ec '
        for path in {_OF_EACH_HOST}; do mount --bind /hosts/$0/$path /$path; done
        echo $0 > /proc/sys/kernel/hostname
        mount --make-rshared /
        mount --all
        sleep infinity &
        echo $! > /hosts/$0.pid' $host
done
echo started
read -r never
"""

_SSH = f"""
while :; do
    case $1 in
        --) shift; break ;;
        -[oilpF]) shift 2 ;;
        -*) shift ;;
        *) break ;;
    esac
done
host=${{1#*@}}
case $1 in *@*) user=${{1%@*}} ;; *) user=$(id -un 2>/dev/null) || user=root ;; esac
shift
[ -e "/hosts/$host.pid" ] || {{ echo "ssh: $host: no such host" >&2; exit 255; }}
if [ "$(id -u)" != 0 ]; then
    [ "$user" = "$(id -un)" ] || {{ echo "$user@$host: Permission denied" >&2; exit 255; }}
    exec sudo ssh "$user@$host" "$@"
fi
umask 022
exec nsenter --target "$(cat /hosts/$host.pid)" --mount --uts \\
    setpriv --reuid "$user" --regid "$user" --clear-groups \\
    env -i -C /srv PATH={_PATH} HOME=/srv USER="$user" AWS_EC2_METADATA_DISABLED=true sh -c "$*"
"""

# As on RHEL, it does not search /usr/local/bin.
_SUDO = f"""
user=root
[ "$1" != -n ] || shift
[ "$1" != -u ] || {{ user=$2; shift 2; }}
exec /privileged/setpriv --reuid "$user" --regid "$user" --clear-groups \\
    env -i PATH={_PATH.replace(":/usr/local/bin", "")} AWS_EC2_METADATA_DISABLED=true "$@"
"""

_SCP = """
for word; do
    shift
    case $word in
        *:*)
            login=${word%%:*} path=${word#*:}
            ssh "$login" true
            case $path in /*) ;; *) path=/srv/$path ;; esac
            word=/hosts/${login#*@}$path ;;
    esac
    set -- "$@" "$word"
done
exec cp -L "$@"
"""

_DESTROY = """
ssh "$1" systemctl kill --signal KILL rivven
for path in etc var/lib var/tmp run srv; do
    find "/hosts/$1/$path" -mindepth 1 -delete
    cp -a "/hosts/$1.new/$path/." "/hosts/$1/$path"
done
"""

_PROGRAMS = {
    "ssh": _SSH,
    "scp": _SCP,
    "sudo": _SUDO,
    "destroy": _DESTROY,
    "journalctl": "exec cat /run/journal\n",
    "systemctl": f'exec {sys.executable} -IS {Path(__file__).with_name("systemctl.py")} "$@"\n',
}

_CREATE_BUCKET = f"""
import time, urllib.request
request = urllib.request.Request("{S3_ENDPOINT}/logs", method="PUT")
while True:
    try:
        urllib.request.urlopen(request)
        break
    except urllib.error.URLError as error:
        assert isinstance(error.reason, ConnectionRefusedError), error
        time.sleep(0.1)
"""


def install_lines(page="start/production.md", heading="Install"):
    """The lines that install the package, with this installation in place of pip's. They act on all hosts."""
    [(_, lines), *_] = blocks(ROOT / "docs" / page, heading)
    lines = re.sub(r"(?m)^\S+ -m venv (\$new)$", rf"mkdir -p \1/bin; ln -s {RIVVEN} \1/bin", lines)
    return re.sub(r"(?m)^.*(-m venv|pip install).*\n", "", lines)


def as_root(directory, script, *, trace=True):
    """Runs a script on the server. Returns what was printed, and the journals.

    With `trace`, a failure shows the lines that have run.
    """
    with Sandbox(directory) as sandbox:
        printed = sandbox.run(SERVER, f"set -x\n{script}" if trace else script)
        return printed, "".join(map(sandbox.journal, _IDS))


class Sandbox:
    """The running hosts, which end with the block. `user` types, unless a host is root@HOST."""

    def __init__(self, directory, user="root"):
        for program in ("bwrap", "cc", "nsenter", "setpriv", "systemd-analyze"):
            required(program)
        self.directory, self.user = directory, user

    def __enter__(self):
        self._write_programs()
        for host in _IDS:
            self._write_host(host)
        with (self.directory / "sandbox.json").open("w+") as facts:
            self._process = subprocess.Popen(
                [*self._build_bwrap_command(), "--info-fd", str(facts.fileno()), "sh", "-ec", _BOOT],
                env={"PATH": _PATH},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                pass_fds=[facts.fileno()],
            )
            assert self._process.stdout.readline() == b"started\n"
            facts.seek(0)
            first_process = json.load(facts)["child-pid"]
        self.ssh = [required("nsenter"), f"--target={first_process}", "--mount", "--net", "--pid", "/opt/ssh"]
        return self

    def __exit__(self, failure, *_):
        if failure:
            for host in filter(self.journal, _IDS):
                print(f"--- {host}\n{self.journal(host)[-4000:]}")
        self._process.kill()
        self._process.communicate()

    def files(self, host):
        """The host's root directory, as the test sees it."""
        return self.directory / "hosts" / host

    def journal(self, host):
        file = self.files(host) / "run/journal"
        return file.read_text() if file.exists() else ""

    def run(self, host, script):
        """Returns the standard output of a script, all of whose commands must succeed."""
        login = host if "@" in host else f"{self.user}@{host}"
        command = [*self.ssh, login, f"set -e\n{script}"]
        # Linux may share the cores by session. Each service has its own, and would starve the commands.
        return run(
            *command, env={"PATH": _PATH}, stdin=subprocess.DEVNULL, timeout=800, start_new_session=True
        )

    def types(self, host, *transcripts):
        """Runs `console` blocks in one shell, and compares the output. Returns all of it."""
        return run_transcript("".join(transcripts), lambda script: self.run(host, script))

    def start_s3(self):
        """Starts moto's S3 with the empty bucket `logs`. It accepts any credentials."""
        port = S3_ENDPOINT.rpartition(":")[2]
        self.run(DESK, f"{sys.executable} -m moto.server -H 127.0.0.1 -p {port} >/var/tmp/moto.log 2>&1 &")
        self.run(DESK, f"timeout 120 {sys.executable} -c {shlex.quote(_CREATE_BUCKET)}")

    def _write_programs(self):
        opt = self.directory / "opt"
        for folder in (opt, opt / "rivven", opt / "rivven/bin", self.directory / "bin"):
            _make_directory(folder, 0o755)
        (opt / "rivven/bin/rivven").symlink_to(RIVVEN)
        for name, text in _PROGRAMS.items():
            _write_file(opt / name, f"#!/bin/sh -e\n{text}", 0o755)
        run("cc", "-shared", "-fPIC", "-o", opt / "host_ports.so", Path(__file__).with_name("host_ports.c"))
        (opt / "host_ports.so").chmod(0o755)

    def _write_host(self, host):
        root = self.files(host)
        for folder in (root.parent, root):
            _make_directory(folder, 0o755)
        for path in (*_OF_EACH_HOST.split(), "etc/systemd", "etc/systemd/system", "mnt/backup"):
            _make_directory(root / path, {"srv": 0o700, "var/tmp": 0o1777}.get(path, 0o755))
        names = "".join(f"127.0.1.{number} {name}\n" for name, number in _IDS.items())
        files = {
            "passwd": f"root:x:0:0::/srv:/bin/sh\n{OPERATOR}:x:{_OPERATOR_ID}:{_OPERATOR_ID}::/srv:/bin/sh\n",
            "group": f"root:x:0:\n{OPERATOR}:x:{_OPERATOR_ID}:\n",
            "hosts": f"127.0.0.1 localhost\n{names}",
            "hostid": struct.pack("i", _IDS[host]).decode(),
            "fstab": "/volume /mnt/backup none bind\n" if host == SERVER else "",
            "ld.so.preload": "/opt/host_ports.so\n",
        }
        for name, text in files.items():
            _write_file(root / "etc" / name, text, 0o644)
        for path in (Path("/etc/ld.so.cache"), Path("/etc/alternatives/awk")):
            if path.exists():
                _make_directory(root / path.parent.relative_to("/"), 0o755)
                shutil.copy(path, root / path.relative_to("/"), follow_symlinks=False)
        spare = shutil.copytree(root, root.with_name(f"{host}.new"), symlinks=True)
        if self.user == OPERATOR:
            for home in (root / "srv", spare / "srv"):
                os.chown(home, _OPERATOR_ID, _OPERATOR_ID)

    def _build_bwrap_command(self):
        words = [required("bwrap"), "--die-with-parent", "--new-session", "--unshare-net", "--unshare-pid"]
        words += ["--dev", "/dev", "--proc", "/proc", "--perms", "1777", "--tmpfs", "/tmp", "--dir", "/var"]
        words += ["--tmpfs", "/volume"]
        for path in _OF_EACH_HOST.split():
            words += ["--dir", f"/{path}"]
        for path in ("/usr", "/bin", "/sbin", "/lib", "/lib64"):
            words += ["--ro-bind-try", path, path]
        for name, path in (("hosts", "/hosts"), ("opt", "/opt"), ("bin", "/usr/local/bin")):
            words += ["--bind", self.directory / name, path]
        imported = filter(os.path.isdir, filter(os.path.isabs, sys.path))
        for path in sorted({sys.base_prefix, sys.prefix, str(ROOT), *imported}):
            if not Path(path).is_relative_to(
                "/usr"
            ):  # It is there already, and would hide our /usr/local/bin.
                words += ["--dir", os.path.dirname(path), "--ro-bind", path, path]
        for python in Path("/usr/local/bin").glob("python3*"):  # Python's own images have it there.
            words += ["--ro-bind", python, python]
        return words


def _make_directory(path, mode):
    path.mkdir(parents=True, exist_ok=True)
    path.chmod(mode)


def _write_file(path, text, mode):
    path.write_text(text)
    path.chmod(mode)


def main(directory):
    directory.mkdir()
    with Sandbox(directory) as sandbox:
        sandbox.run(DESK, install_lines())
        sandbox.start_s3()
        _write_file(directory / "on", f'#!/bin/sh\nexec {shlex.join(sandbox.ssh)} "$@"\n', 0o700)
        print(f"The hosts run until this process ends: {' '.join(_IDS)}", flush=True)
        signal.pause()


if __name__ == "__main__":
    main(Path(sys.argv[1]).absolute())
