"""Debian's slapd on 127.0.0.1, with LDAPS and StartTLS, and a small company in it.

ann is in `analysts`, which is in `staff`, which is in `analysts` again. bob is in `operators`, and through
`night-shift`, which lies outside the groups' folder, in `on-call`. The other users are in no group.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import socket
import subprocess
from contextlib import contextmanager, suppress
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.shipped.command import is_stopped
from tests.shipped.connection import Account
from tests.shipped.pki import Pki, make_pki
from tests.shipped.ports import free_port
from tests.shipped.waiting import until

SUFFIX = "dc=example,dc=com"
PEOPLE, GROUPS, FORMER = (f"ou={name},{SUFFIX}" for name in ("people", "groups", "former"))
SERVICE = Account(f"cn=rivven,{SUFFIX}", "password-of-the-service")
ROOT = Account(f"cn=root,{SUFFIX}", "password-of-the-root")
POLICY, HIDDEN = f"cn=policy,{SUFFIX}", f"ou=hidden,{SUFFIX}"
OTHER_DOMAIN = "dc=example,dc=org"
LOCKED_FOR_GOOD = "000001010000Z"

_CONFIGURATION = """\
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/nis.schema
include /etc/ldap/schema/inetorgperson.schema
modulepath /usr/lib/ldap
moduleload back_mdb
moduleload memberof
moduleload ppolicy
TLSCertificateFile {pki.certificate}
TLSCertificateKeyFile {pki.key}
# As in Active Directory, a bind with a DN and no password succeeds.
allow bind_anon_dn
sizelimit 20
# As a domain controller does, it answers a read in another domain with a referral.
referral {own_url}
database mdb
suffix "{suffix}"
rootdn "{root.user}"
rootpw {root.password}
directory {directory}/data
dbnosync
overlay memberof
overlay ppolicy
ppolicy_default "cn=policy,{suffix}"
access to attrs=userPassword by anonymous auth
access to dn.children="ou=hidden,{suffix}" by anonymous auth
access to dn.children="ou=private,{suffix}" by self read by anonymous auth
access to attrs=employeeType by anonymous auth
access to * by users read by anonymous auth
"""


def require(program: str) -> str:
    """Returns the path of a server. Skips the test, or in CI fails it, without that or python-ldap."""
    path = shutil.which(program, path=f"{os.environ['PATH']}:/usr/sbin")
    if path is None or find_spec("ldap") is None:
        required = os.environ.get("RIVVEN_REQUIRE_INTEROP") == "1"
        (pytest.fail if required else pytest.skip)(f"{'python-ldap' if path else program} is not installed")
    return path


def provider_with(settings: dict[str, object]):
    from rivven.ldap.provider import LdapProvider

    return LdapProvider(LdapProvider.Settings.model_validate(settings))


def account(name: str) -> Account:
    return Account(name, f"secret-of-{name}")


def dn_of(name: str) -> str:
    return f"uid={name},{PEOPLE}"


def is_listening(port: int) -> bool:
    with suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=5):
        return True
    return False


class Slapd:
    def __init__(self, directory: Path, pki: Pki | None = None) -> None:
        self._program = require("slapd")
        (directory / "data").mkdir(parents=True)
        self.directory, self.log = directory, directory / "slapd.log"
        self.pki = pki or make_pki(directory / "pki", "directory")
        self._ports = free_port("127.0.0.1"), free_port("127.0.0.1")
        self.ldaps, self.starttls = (
            f"ldaps://127.0.0.1:{self._ports[0]}",
            f"ldap://127.0.0.1:{self._ports[1]}",
        )
        self.password_file = directory / "ldap-password"
        self.password_file.touch(mode=0o600)
        self.password_file.write_text(SERVICE.password)
        configuration = _CONFIGURATION.format(
            pki=self.pki, suffix=SUFFIX, root=ROOT, directory=directory, own_url=self.starttls
        )
        (directory / "slapd.conf").write_text(configuration)

    def __enter__(self) -> Slapd:
        self.start()
        try:
            self._fill()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        command = [self._program, "-f", self.directory / "slapd.conf", "-d", "stats"]
        command += ["-h", f"{self.ldaps} {self.starttls}"]
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=log)
        try:
            until(lambda: self._process.poll() is not None or all(map(is_listening, self._ports)), 60)
            assert self._process.poll() is None, self.log.read_text()
        except BaseException:
            self.stop()
            raise

    def stop(self) -> None:
        self._process.kill()
        self._process.wait()

    @contextmanager
    def hung(self):
        """The kernel still accepts connections, and nothing answers."""
        self._process.send_signal(signal.SIGSTOP)
        try:
            until(lambda: is_stopped(self._process.pid), 60)
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def settings(self, **changes: object) -> dict[str, object]:
        """The provider's settings for search and bind. None leaves a key out."""
        usual = {
            "urls": [self.ldaps],
            "ca_path": str(self.pki.ca),
            "bind_dn": SERVICE.user,
            "bind_password": f"file:{self.password_file}",
            "user_base": PEOPLE,
            "group_base": GROUPS,
            "server_timeout_secs": 60,
        }
        return {key: value for key, value in (usual | changes).items() if value is not None}

    def binds(self, dn: str = "") -> int:
        """How many binds were asked for, with this DN or with any. slapd logs each before it answers."""
        lines = self.log.read_text(errors="replace").splitlines()
        return sum(f' BIND dn="{dn}' in line and " method=" in line for line in lines)

    @contextmanager
    def as_root(self):
        import ldap

        connection = ldap.initialize(self.starttls)
        try:
            connection.simple_bind_s(ROOT.user, ROOT.password)
            yield connection
        finally:
            connection.unbind_s()

    def add(self, dn: str, **attributes: str | list[str]) -> None:
        with self.as_root() as root:
            root.add_s(dn, [(name, _encoded(values)) for name, values in attributes.items()])

    def add_user(self, name: str, dn: str = "", **attributes: str | list[str]) -> Account:
        usual = {"objectClass": "inetOrgPerson", "uid": name, "cn": name, "sn": name}
        self.add(dn or dn_of(name), **usual | {"userPassword": account(name).password} | attributes)
        return account(name)

    def add_group(self, name: str, *members: str, folder: str = GROUPS) -> None:
        self.add(f"cn={name},{folder}", objectClass="groupOfNames", cn=name, member=list(members))

    def replace(self, dn: str, **attributes: str | list[str]) -> None:
        import ldap

        with self.as_root() as root:
            root.modify_s(dn, [(ldap.MOD_REPLACE, name, _encoded(each)) for name, each in attributes.items()])

    def disable(self, name: str) -> None:
        self.replace(dn_of(name), pwdAccountLockedTime=LOCKED_FOR_GOOD)

    def lock_after(self, failures: int) -> None:
        """Locks an account after so many wrong passwords in a row, until `unlock`."""
        self.replace(POLICY, pwdLockout="TRUE", pwdMaxFailure=str(failures))

    def is_locked(self, name: str) -> bool:
        import ldap

        with self.as_root() as root:
            return bool(root.search_s(dn_of(name), ldap.SCOPE_BASE, "(pwdAccountLockedTime=*)"))

    def unlock(self, name: str) -> None:
        """Also enables the account, and resets its count of wrong passwords."""
        import ldap
        from ldap.controls.simple import RelaxRulesControl

        with self.as_root() as root:
            for attribute in ("pwdAccountLockedTime", "pwdFailureTime"):
                with suppress(ldap.NO_SUCH_ATTRIBUTE):
                    root.modify_ext_s(
                        dn_of(name), [(ldap.MOD_DELETE, attribute, None)], [RelaxRulesControl()]
                    )

    def set_member(self, group: str, member: str, *, is_member: bool = True) -> None:
        import ldap

        with self.as_root() as root:
            root.modify_s(
                group, [(ldap.MOD_ADD if is_member else ldap.MOD_DELETE, "member", _encoded(member))]
            )

    def set_foreign_group(self, name: str, member: str, *, is_member: bool = True) -> str:
        """Lists a group of another domain in `memberOf`, as a global catalog does. Returns its DN.

        No client may write that attribute, so slapd's tool changes the database.
        """
        dn, verb = f"cn={name},{OTHER_DOMAIN}", "add" if is_member else "delete"
        change = f"dn: {member}\nchangetype: modify\n{verb}: memberOf\nmemberOf: {dn}\n"
        # With `lastmod`, the tool would give the entry a new entryUUID, and so make it another user.
        settings, of_tool = (self.directory / "slapd.conf").read_text(), self.directory / "tool.conf"
        of_tool.write_text(re.sub(r"(?m)^database mdb\n", r"\g<0>lastmod off\n", settings))
        command = [self._program, "-T", "modify", "-f", of_tool]
        subprocess.run(command, input=change, text=True, check=True, timeout=60)
        return dn

    def searches(self) -> int:
        return self.log.read_text(errors="replace").count(" SRCH base=")

    def delete(self, name: str) -> None:
        with self.as_root() as root:
            root.delete_s(dn_of(name))

    def move_away(self, name: str) -> None:
        with self.as_root() as root:
            root.rename_s(dn_of(name), f"uid={name}", FORMER)

    def _fill(self) -> None:
        self.add(SUFFIX, objectClass=["dcObject", "organization"], dc="example", o="Example")
        for name in ("people", "groups", "former", "hidden"):
            self.add(f"ou={name},{SUFFIX}", objectClass="organizationalUnit", ou=name)
        self.add(SERVICE.user, objectClass="person", cn="rivven", sn="rivven", userPassword=SERVICE.password)
        self.add(POLICY, objectClass=["device", "pwdPolicy"], cn="policy", pwdAttribute="userPassword")
        for name in ("ann", "bob"):
            self.add_user(name)
        self.add_group("analysts", dn_of("ann"))
        self.add_group("staff", f"cn=analysts,{GROUPS}")
        self.replace(f"cn=analysts,{GROUPS}", member=[dn_of("ann"), f"cn=staff,{GROUPS}"])
        self.add_group("operators", dn_of("bob"))
        self.add_group("night-shift", dn_of("bob"), folder=SUFFIX)
        self.add_group("on-call", f"cn=night-shift,{SUFFIX}")


def _encoded(values: str | list[str]) -> list[bytes]:
    return [value.encode() for value in ([values] if isinstance(values, str) else values)]
