"""Commands in the folder of a Debian system that may download packages, as this machine may."""

import os
import shutil

from tests.architecture.source import ROOT
from tests.deployment.programs import required, run
from tests.dev.runbook import blocks
from tools.newcomer import FOR_DOWNLOADS

AUTHORITIES = "/etc/ssl/certs/ca-certificates.crt"
PATH = "/usr/local/bin:/usr/sbin:/usr/bin"

# The mounts end with the script. Root needs no `sudo`, and a container's base has none.
_ENTER = f"""
for file in /etc/hosts /etc/resolv.conf {AUTHORITIES}; do
    touch "$0$file"
    mount --bind $file "$0$file"
done
mount -t proc proc "$0/proc"
mount --rbind /dev "$0/dev"
exec chroot "$0" sh -ec 'sudo() {{ "$@"; }}; eval "$0"' "$1"
"""


def run_online(root, script):
    """The output of a script, all of whose commands must succeed. No process outlives it."""
    variables = {name: value for name, value in os.environ.items() if FOR_DOWNLOADS.fullmatch(name)}
    variables |= {"PATH": PATH, "HOME": "/root", "LANG": "C.UTF-8"}
    unshare = [required("unshare"), "--mount", "--pid", "--fork", "--kill-child"]
    return run(*unshare, "sh", "-ec", _ENTER, root, script, env=variables, umask=0o022)


def get_python(root, version="3.14"):
    """Types "Get Python" of the production page, and removes the downloads."""
    shutil.copy(required("micromamba"), root / "usr/local/bin")
    [(_, lines), _update] = blocks(ROOT / "docs/start/production.md", "Get Python")
    run_online(root, lines.replace("3.14", version) + "rm -r ~/.local/share/mamba")
