"""A sandbox in which root types the manual's lines, with its own users, /etc, /var/lib and network.

This installation stands in for the one that pip would make, and `systemctl.py` for systemd. Further hosts are
sets of such directories, which `ssh` enters and `scp` fills. All listen on 127.0.0.1, so `scp` gives each
host its own ports: the first digit of a port becomes the host's number.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.architecture.source import ROOT
from tests.deployment.programs import required
from tests.dev.runbook import blocks
from tests.shipped.command import RIVVEN

needs_root = pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0,
    reason="installing a service, even in a sandbox, needs root on Linux",
)

SYSTEMCTL = Path(__file__).with_name("systemctl.py")
HOSTS = [f"broker-{node}.example.com" for node in (1, 2, 3)]
OF_EACH_HOST = ("/etc", "/var/lib", "/run", "/srv")

_BINDS = " ".join(f"--bind $host{path} {path}" for path in OF_EACH_HOST)
SSH = f"""#!/bin/sh
host=/mnt/${{1#root@}}
shift
unset RIVVEN_LISTENERS__0__BIND RIVVEN_ADMIN__BIND
exec bwrap --dev-bind / / {_BINDS} --chdir /srv sh -c "$*"
"""

SCP = r"""#!/bin/sh -e
test "$1" = -r
host=${3#root@}
host=${host%:}
node=$(echo $host | tr -cd 1-9)
cp -R "$2" /mnt/$host/srv/
own_ports='s/(broker-([1-9])\.example\.com):9(09[34]|393)/\1:\2\3/g'
sed -Ei -e "$own_ports" -e "s/bind: [0-9.]+:9/bind: 127.0.0.1:$node/" /mnt/$host/srv/*/etc/rivven.yaml
sed -Ei "$own_ports" ~/.config/rivven/profiles.yaml
"""


def install_lines():
    """The lines that install the package, without those that `as_root` replaces."""
    [(_, lines), *_] = blocks(ROOT / "docs/start/production.md", "Install")
    return re.sub(r"^.*(-m venv|pip install).*\n", "", lines, flags=re.MULTILINE)


def as_root(directory, script, *, trace=True):
    """Returns what was printed, and the journals. With `trace`, a failure shows the lines that have run."""
    required("systemd-analyze")
    own = {
        name: directory / name.strip("/").replace("/", "-")
        for name in (*OF_EACH_HOST, "/opt", "/usr/local/bin", "/mnt")
    }
    for folder in (*own.values(), own["/etc"] / "systemd/system", own["/opt"] / "rivven/bin"):
        folder.mkdir(parents=True)
    for folder in directory.rglob("*"):
        folder.chmod(0o755)
    own["/srv"].chmod(0o700)
    files = {
        own["/etc"] / "passwd": "root:x:0:0::/srv:/bin/sh\n",
        own["/etc"] / "group": "root:x:0:\n",
        own["/etc"] / "hosts": f"127.0.0.1 localhost broker.example.com {' '.join(HOSTS)}\n",
        own["/opt"] / "ssh": SSH,
        own["/opt"] / "scp": SCP,
        own["/opt"] / "systemctl": f'#!/bin/sh\nexec {sys.executable} -P {SYSTEMCTL} "$@"\n',
    }
    for path, text in files.items():
        path.write_text(text)
        path.chmod(0o755)
    for host in HOSTS:
        for name in OF_EACH_HOST:
            shutil.copytree(own[name], own["/mnt"] / host / name.lstrip("/"))
    (own["/opt"] / "rivven/bin/rivven").symlink_to(RIVVEN)
    words = [required("bwrap"), "--die-with-parent", "--new-session", "--unshare-net", "--unshare-pid"]
    words += ["--dev", "/dev", "--proc", "/proc", "--perms", "1777", "--tmpfs", "/tmp", "--dir", "/var"]
    for path in ("/usr", "/bin", "/sbin", "/lib", "/lib64"):
        words += ["--ro-bind-try", path, path]
    for name, folder in own.items():
        words += ["--bind", folder, name]
    for path in sorted(
        {sys.base_prefix, sys.prefix, str(ROOT), *filter(os.path.isdir, filter(os.path.isabs, sys.path))}
    ):
        if not Path(path).is_relative_to("/usr"):  # It is there already, and would hide our /usr/local/bin.
            words += ["--dir", os.path.dirname(path), "--ro-bind", path, path]
    for python in Path("/usr/local/bin").glob("python3*"):  # Python's own images have it there.
        words += ["--ro-bind", python, python]
    environment = {"PATH": "/opt:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/srv"}
    environment |= {"RIVVEN_LISTENERS__0__BIND": "127.0.0.1:9093", "RIVVEN_ADMIN__BIND": "127.0.0.1:9094"}
    words += [
        "--ro-bind-try",
        "/etc/ld.so.cache",
        "/etc/ld.so.cache",
        "--chdir",
        "/srv",
        "sh",
        "-exc" if trace else "-ec",
        script,
    ]
    done = subprocess.run(
        words,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=500,
        check=False,
    )
    journal = "".join(path.read_text() for path in sorted(directory.glob("**/run/journal")))
    assert done.returncode == 0, f"{done.stdout[-2000:]}\n{done.stderr[-3000:]}\n{journal[-3000:]}"
    return done.stdout, journal
