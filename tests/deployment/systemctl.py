"""Stands in for `systemctl` in a sandbox: it runs the installed unit's commands as its user, confined.

The journal is the file /run/journal. Run it as a script, with `enable`, `start`, `restart`, `reload` or
`stop`, and the options `--now` and `--no-block`.
"""

from __future__ import annotations

import os
import pwd
import runpy
import shlex
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

MAIN_PID, NOTIFY = Path("/run/main-pid"), f"notify-{os.getpid()}"


def main(words):
    verb = next(word for word in words if not word.startswith("-"))
    confinement = runpy.run_path(str(Path(__file__).with_name("confinement.py")))
    unit = Path("/etc/systemd/system/rivven.service").read_text()

    def value(key):
        [found] = confinement["values"](unit, key)
        return found

    user = pwd.getpwnam(value("User"))
    journal = os.open("/run/journal", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    stream = f"{os.fstat(journal).st_dev}:{os.fstat(journal).st_ino}"

    def spawn(key):
        pid = MAIN_PID.read_text() if MAIN_PID.exists() else ""
        return subprocess.Popen(
            shlex.split(value(key).removeprefix("-").replace("$MAINPID", pid)),
            env=os.environ | {"JOURNAL_STREAM": stream, "NOTIFY_SOCKET": f"@{NOTIFY}", "HOME": user.pw_dir},
            stdin=subprocess.DEVNULL, stdout=journal, stderr=journal, cwd="/", start_new_session=True,
            user=user.pw_uid, group=user.pw_gid, extra_groups=[], umask=int(value("UMask"), 8),
            preexec_fn=lambda: confinement["confine"](unit),
        )  # fmt: skip

    if verb == "enable" and "--now" not in words:
        return 0
    if verb == "reload":
        return spawn("ExecReload").wait(90)
    stop()
    if verb == "stop":
        return 0
    for name in value("StateDirectory").split():
        if not (folder := Path("/var/lib", name)).exists():
            folder.mkdir(0o700)
            os.chown(folder, user.pw_uid, user.pw_gid)
    spawn("ExecStartPre").wait(90)
    if "--no-block" in words:
        MAIN_PID.write_text(str(spawn("ExecStart").pid))
        return 0
    return start(lambda: spawn("ExecStart"))


def start(spawn):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notices:
        notices.bind(f"\0{NOTIFY}")
        notices.settimeout(0.1)
        service = spawn()
        for _ in range(1200):
            try:
                if b"READY=1" in notices.recv(4096):
                    MAIN_PID.write_text(str(service.pid))
                    return 0
            except TimeoutError:
                if service.poll() is not None:
                    break
    return 1


def stop():
    if MAIN_PID.exists():
        pid, deadline = int(MAIN_PID.read_text()), time.monotonic() + 70
        MAIN_PID.unlink()
        os.kill(pid, signal.SIGTERM)
        while Path(f"/proc/{pid}").exists():
            assert time.monotonic() < deadline
            time.sleep(0.05)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
