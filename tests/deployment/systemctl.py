"""Stands in for `systemctl` in a sandbox: it runs the installed unit's commands as its user, confined.

As systemd does, it uses the unit and its drop-ins as they were at the last `daemon-reload` or `enable`, and
lets the service write only where they allow it. It does not restart a service that fails.
A process of its own watches the service, and keeps its state in /run. The journal is the file /run/journal.
"""

from __future__ import annotations

import argparse
import os
import pwd
import runpy
import shlex
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

UNIT = Path("/etc/systemd/system/rivven.service")
LOADED, STATE, MAIN_PID, ENABLED = (Path("/run", name) for name in ("unit", "state", "main-pid", "enabled"))
RUNNING = ("activating", "active")
CONFINEMENT = runpy.run_path(str(Path(__file__).with_name("confinement.py")))


def main():
    parser = argparse.ArgumentParser(prog="systemctl")
    parser.add_argument("verb", choices=VERBS)
    parser.add_argument("unit", nargs="?", choices=["rivven", "rivven.service"])
    parser.add_argument("-s", "--signal", default="TERM")
    parser.add_argument("-q", "--quiet", action="store_true")
    for option in ("--now", "--no-block", "--no-pager"):
        parser.add_argument(option, action="store_true")
    options = parser.parse_intermixed_args()
    return VERBS[options.verb](options)


def daemon_reload(_):
    if UNIT.exists():
        files = [UNIT, *sorted(UNIT.with_suffix(".service.d").glob("*.conf"))]
        LOADED.write_text("\n".join(file.read_text() for file in files))
    else:
        LOADED.unlink(missing_ok=True)


def enable(options):
    daemon_reload(options)
    ENABLED.touch()
    return start(options) if options.now else 0


def disable(options):
    ENABLED.unlink(missing_ok=True)
    return stop(options) if options.now else 0


def start(options):
    if not LOADED.exists():
        daemon_reload(options)
    if not LOADED.exists():
        return "Unit rivven.service not found."
    if state() not in RUNNING:
        set_state("activating")
        if os.fork() == 0:
            watch_service()
    while state() == "activating" and not options.no_block:
        time.sleep(0.02)
    return 0 if state() in RUNNING else "Job for rivven.service failed."


def stop(options):
    """Without a main process yet, it waits for one."""
    signalled, deadline = False, time.monotonic() + 70
    while state() in RUNNING:
        assert time.monotonic() < deadline
        if not signalled and MAIN_PID.exists():
            with suppress(ProcessLookupError, FileNotFoundError):
                send = os.killpg if options.signal == "KILL" else os.kill
                send(int(MAIN_PID.read_text()), signal.Signals[f"SIG{options.signal}"])
            signalled = True
        time.sleep(0.02)


def restart(options):
    return stop(options) or start(options)


def reload(_):
    if state() != "active":
        return "rivven.service is not active, cannot reload."
    if values("ProtectProc")[-1:] == ["invisible"]:
        CONFINEMENT["hide_other_processes"]()
    return "Job for rivven.service failed." if spawn("ExecReload").wait(90) else 0


def is_active(options):
    if not options.quiet:
        print(state())
    return 0 if state() == "active" else 3


VERBS = {
    "daemon-reload": daemon_reload,
    "enable": enable,
    "disable": disable,
    "start": start,
    "stop": stop,
    "kill": stop,
    "restart": restart,
    "try-restart": lambda options: restart(options) if state() in RUNNING else 0,
    "reload": reload,
    "is-active": is_active,
    "status": is_active,
    "is-enabled": lambda _: 0 if ENABLED.exists() else 1,
    "reset-failed": lambda _: set_state("inactive") if state() == "failed" else 0,
}


def state():
    return STATE.read_text() if STATE.exists() else "inactive"


def set_state(text):
    replace(STATE, text)


def replace(file, text):
    file.with_suffix(".new").write_text(text)
    file.with_suffix(".new").replace(file)


def values(key):
    """An empty value resets those before it."""
    found = CONFINEMENT["values"](LOADED.read_text(), key)
    while "" in found:
        found = found[found.index("") + 1 :]
    return found


def words(key):
    return [word for line in values(key) for word in shlex.split(line)]


def watch_service():
    """Runs in a process of its own until the service has ended, and does not return."""
    ending = "failed"
    try:
        os.setsid()
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        for stream in (1, 2):
            os.dup2(open_journal(), stream)
        if run_service() == 0:
            ending = "inactive"
    except OSError as error:
        print(f"rivven.service: {error}", flush=True)
    finally:
        MAIN_PID.unlink(missing_ok=True)
        set_state(ending)
        os._exit(0)


def run_service():
    user = pwd.getpwnam(values("User")[-1])
    folders = [Path("/var/lib", name) for name in words("StateDirectory")]
    for folder in folders:
        if not folder.exists():
            folder.mkdir(0o700)
            os.chown(folder, user.pw_uid, user.pw_gid)
    folders += [Path("/etc", name) for name in words("ConfigurationDirectory")]
    folders += [
        Path(word.removeprefix("-"))
        for word in words("ReadWritePaths")
        if not word.startswith("-") or os.path.exists(word[1:])
    ]
    CONFINEMENT["protect_system"](values("ProtectSystem")[-1], writable=[*folders, Path("/run")])
    spawn("ExecStartPre").wait(90)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notices:
        notices.bind(f"\0notify-{os.getpid()}")
        notices.settimeout(0.1)
        service = spawn("ExecStart", NOTIFY_SOCKET=f"@notify-{os.getpid()}")
        replace(MAIN_PID, str(service.pid))
        while service.poll() is None:
            with suppress(TimeoutError):
                if b"READY=1" in notices.recv(4096):
                    set_state("active")
    return service.returncode


def open_journal():
    return os.open("/run/journal", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)


def spawn(key, **variables):
    [line] = values(key)
    unit, user, journal = LOADED.read_text(), pwd.getpwnam(values("User")[-1]), open_journal()
    pid = MAIN_PID.read_text() if MAIN_PID.exists() else ""
    variables |= dict(word.split("=", 1) for word in words("Environment"))
    variables["JOURNAL_STREAM"] = f"{os.fstat(journal).st_dev}:{os.fstat(journal).st_ino}"
    has_own_users = key == "ExecReload" and values("PrivateUsers")[-1:] == ["yes"]

    def confine():
        if has_own_users:
            CONFINEMENT["enter_user_namespace"]()
        CONFINEMENT["confine"](unit)

    return subprocess.Popen(
        shlex.split(line.removeprefix("-").replace("$MAINPID", pid)),
        env=os.environ | variables | {"HOME": user.pw_dir},
        stdin=subprocess.DEVNULL, stdout=journal, stderr=journal, cwd="/", start_new_session=True,
        user=user.pw_uid, group=user.pw_gid, extra_groups=[], umask=int(values("UMask")[-1], 8),
        preexec_fn=confine,
    )  # fmt: skip


if __name__ == "__main__":
    sys.exit(main())
