"""Samba as the controller of the domain example.com. It serves only LDAP, and only on 127.0.0.1."""

from __future__ import annotations

import os
import signal
import subprocess
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.shipped.connection import Account
from tests.shipped.pki import make_pki
from tests.shipped.slapd import SUFFIX, is_listening, require
from tests.shipped.waiting import until

URL, USERS = "ldaps://127.0.0.1", f"cn=Users,{SUFFIX}"
ADMINISTRATOR = Account("Administrator@example.com", "Administers-the-domain-1")
ENABLED, DISABLED = b"512", b"514"


class DomainController:
    def __init__(self, directory: Path) -> None:
        self._samba, self._tool = require("samba"), require("samba-tool")
        if os.geteuid() != 0:
            pytest.skip("Samba's domain controller runs only as root")
        assert not any(map(is_listening, (389, 636))), "Samba needs the ports 389 and 636 of 127.0.0.1"
        self._directory, self._log = directory, directory / "samba.log"
        self.pki = make_pki(directory / "pki", "domain")

    def __enter__(self) -> DomainController:
        self._provision()
        command = [self._samba, "--foreground", "--no-process-group", "--debug-stdout", "--model=single"]
        command += ["--configfile", self._directory / "domain/etc/smb.conf"]
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        try:
            until(lambda: self._process.poll() is not None or is_listening(636), 120)
            assert self._process.poll() is None, self._log.read_text()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()

    @contextmanager
    def as_administrator(self):
        import ldap

        connection = ldap.initialize(URL)
        try:
            connection.set_option(ldap.OPT_REFERRALS, 0)
            connection.set_option(ldap.OPT_X_TLS_CACERTFILE, str(self.pki.ca))
            connection.set_option(ldap.OPT_X_TLS_NEWCTX, 0)
            connection.simple_bind_s(ADMINISTRATOR.user, ADMINISTRATOR.password)
            yield connection
        finally:
            connection.unbind_s()

    def add(self, dn: str, **attributes: bytes) -> str:
        with self.as_administrator() as connection:
            connection.add_s(dn, [(name, [value]) for name, value in attributes.items()])
        return dn

    def add_user(self, full_name: str, account: Account) -> str:
        return self.add(
            f"cn={full_name},{USERS}",
            objectClass=b"user",
            sAMAccountName=account.user.encode(),
            unicodePwd=f'"{account.password}"'.encode("utf-16-le"),
            userAccountControl=ENABLED,
        )

    def disable(self, dn: str) -> None:
        import ldap

        with self.as_administrator() as connection:
            connection.modify_s(dn, [(ldap.MOD_REPLACE, "userAccountControl", [DISABLED])])

    def _provision(self) -> None:
        domain = self._directory / "domain"
        options = {
            "interfaces": "127.0.0.1",
            "bind interfaces only": "yes",
            "server services": "ldap",
            # Extended attributes go into a file, because a container may not write those of the system.
            "vfs objects": "dfs_samba4 acl_xattr xattr_tdb",
            "tls keyfile": self.pki.key,
            "tls certfile": self.pki.certificate,
            "tls cafile": self.pki.ca,
            "pid directory": domain,
            "ncalrpc dir": domain / "ncalrpc",
            "log file": self._log,
        }
        command = [self._tool, "domain", "provision", f"--targetdir={domain}", "--configfile=/dev/null"]
        command += ["--realm=EXAMPLE.COM", "--domain=EXAMPLE", "--server-role=dc", "--dns-backend=NONE"]
        command += ["--host-name=dc1", "--host-ip=127.0.0.1", f"--adminpass={ADMINISTRATOR.password}"]
        command += [f"--option={name}={value}" for name, value in options.items()]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        written = (domain / "etc/smb.conf").read_text()
        for name in ("interfaces", "bind interfaces only", "server services"):
            assert f"{name} = {options[name]}\n".lower() in written.lower(), written
