"""Confines this process as systemd would for a unit: its system calls, address families, /proc and mounts.

It imports only the standard library, because it runs between the start of a process and its `exec`.
"""

from __future__ import annotations

import ctypes
import errno
import os
import re
import socket
import subprocess
from pathlib import Path

_ALLOW, _ERRNO, _EQUAL = 0x7FFF0000, 0x00050000, 4
_NEW_MOUNTS, _PRIVATE_BELOW = 0x20000, 0x44000
_FOLLOWING_BELOW, _BIND_BELOW, _REMOUNT_READ_ONLY = 0x84000, 0x5000, 0x1021
_NEW_USERS, _SET_DUMPABLE = 0x10000000, 4
_PROTECTED = {"full": ["/etc"], "strict": ["/", "/etc", "/var/lib", "/srv", "/mnt", "/mnt/backup"]}


def values(unit, key):
    return re.findall(rf"^{key}=(.*)$", unit, re.MULTILINE)


def allowed_calls(unit):
    """The first line is a list of what is allowed. Later lines add to it, or take from it after a `~`."""
    command = ["systemd-analyze", "syscall-filter", "--no-pager"]
    listing = subprocess.check_output(command, stderr=subprocess.DEVNULL, text=True)
    groups = {
        name: re.findall(r"^ +([@\w-]+)$", body, re.MULTILINE)
        for name, body in re.findall(r"^(@\S+)\n((?: .*\n)+)", listing, re.MULTILINE)
    }

    def expanded(names):
        return {call for name in names for call in (expanded(groups[name]) if name[0] == "@" else [name])}

    calls = expanded(["@default"])
    for line in values(unit, "SystemCallFilter"):
        named = expanded(line.removeprefix("~").split())
        calls = calls - named if line.startswith("~") else calls | named
    return calls


def confine(unit):
    if values(unit, "ProcSubset") == ["pid"] and os.geteuid() == 0:
        _hide_most_of_proc()
    [refusal], [families] = values(unit, "SystemCallErrorNumber"), values(unit, "RestrictAddressFamilies")
    seccomp = ctypes.CDLL("libseccomp.so.2")
    seccomp.seccomp_init.restype = ctypes.c_void_p
    rules = ctypes.c_void_p(seccomp.seccomp_init(_ERRNO | getattr(errno, refusal)))
    number = seccomp.seccomp_syscall_resolve_name
    for call in allowed_calls(unit) - {"socket"}:
        if number(call.encode()) >= 0:
            assert seccomp.seccomp_rule_add_array(rules, _ALLOW, number(call.encode()), 0, None) == 0
    for family in families.split():
        first_argument = _Comparison(0, _EQUAL, getattr(socket, family), 0)
        added = seccomp.seccomp_rule_add_array(
            rules, _ALLOW, number(b"socket"), 1, ctypes.byref(first_argument)
        )
        assert added == 0
    assert seccomp.seccomp_load(rules) == 0


def protect_system(level, writable):
    """As `ProtectSystem`, for the folders that a host of the root sandbox may write. It needs root."""
    _unshare_mounts()
    for folder in writable:
        _mount(folder, folder, _BIND_BELOW)
    for folder in _PROTECTED[level]:
        allowed = any(Path(folder).is_relative_to(each) for each in writable)
        if not allowed and _is_mounted(folder):
            _mount("", folder, _REMOUNT_READ_ONLY)


def hide_other_processes():
    """As `ProtectProc=invisible`. It needs root."""
    _unshare_mounts()
    _mount("proc", "/proc", 0, b"proc", b"hidepid=invisible")


def enter_user_namespace():
    """As `PrivateUsers`, which gives each of a unit's commands a namespace of its own."""
    libc, user, group = ctypes.CDLL(None), os.geteuid(), os.getegid()
    assert libc.prctl(_SET_DUMPABLE, 1, 0, 0, 0) == 0  # After a change of user, /proc/self is root's.
    assert libc.unshare(_NEW_USERS) == 0
    Path("/proc/self/setgroups").write_text("deny")
    Path("/proc/self/uid_map").write_text(f"{user} {user} 1")
    Path("/proc/self/gid_map").write_text(f"{group} {group} 1")


def _unshare_mounts():
    assert ctypes.CDLL(None).unshare(_NEW_MOUNTS) == 0
    _mount("", "/", _FOLLOWING_BELOW)


def _mount(source, target, flags, kind=None, options=None):
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.mount(os.fsencode(source), os.fsencode(target), kind, flags, options):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), target)


def _is_mounted(folder):
    return any(line.split()[1] == folder for line in Path("/proc/mounts").read_text().splitlines())


def _hide_most_of_proc():
    """A container may forbid mounts. Then /proc stays whole."""
    libc = ctypes.CDLL(None)
    if libc.unshare(_NEW_MOUNTS) == 0 and libc.mount(None, b"/", None, _PRIVATE_BELOW, None) == 0:
        libc.mount(b"proc", b"/proc", b"proc", 0, b"subset=pid")


class _Comparison(ctypes.Structure):
    _fields_ = (
        ("argument", ctypes.c_uint),
        ("operator", ctypes.c_int),
        ("first", ctypes.c_uint64),
        ("second", ctypes.c_uint64),
    )
