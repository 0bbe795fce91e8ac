"""One connection to one server, which has verified TLS before it carries a name or a password.

It sets every option that matters itself, so that neither ldap.conf nor a variable `LDAP*` can weaken it.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final

import ldap

from rivven.ldap.entries import Entry, NoAnswer, is_same_dn
from rivven.ldap.settings import LdapSettings

NO_ATTRIBUTES: Final = ("1.1",)
"""Asks only for DNs. An empty list would ask for every attribute."""

_BIND_REFUSALS: Final = (
    ldap.INVALID_CREDENTIALS,
    ldap.INVALID_DN_SYNTAX,
    ldap.INAPPROPRIATE_AUTH,  # The entry has no password.
    ldap.UNWILLING_TO_PERFORM,  # 389 Directory Server: the account is inactive.
    ldap.CONSTRAINT_VIOLATION,  # 389 Directory Server: too many wrong passwords.
)


class Connection:
    """For one thread. Each method raises NoAnswer if the server fails, stays silent or refers elsewhere."""

    def __init__(self, url: str, settings: LdapSettings) -> None:
        self._url, self._settings = url, settings
        self._handle: Any = None

    def __enter__(self) -> Connection:
        try:
            with _translating_errors("setting up TLS"):
                self._handle = _new_handle(self._url, self._settings)
            if self._url.startswith("ldap://"):
                with _translating_errors("StartTLS"):
                    self._handle.start_tls_s()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        if self._handle is not None:
            with suppress(ldap.LDAPError):
                self._handle.unbind_s()

    def bind(self, dn: str, password: str) -> str:
        """Returns why the server refuses the password, or "" if it accepts it."""
        if not password:  # Servers take that for an anonymous bind, and report success.
            return "the password is empty"
        with _translating_errors("the bind"):
            try:
                self._handle.simple_bind_s(dn, password)
            except _BIND_REFUSALS as error:
                return _describe(error)
        return ""

    def read(self, dn: str, condition: str, attributes: Sequence[str]) -> Entry | None:
        """Returns the entry with this DN, if it exists here, is readable and meets the condition."""
        with _translating_errors(f"reading {dn}"), suppress(ldap.NO_SUCH_OBJECT, ldap.INVALID_DN_SYNTAX):
            found = _entries(self._handle.search_s(dn, ldap.SCOPE_BASE, condition, list(attributes)))
            return found[0] if found else None
        return None

    def search(self, base: str, condition: str, attributes: Sequence[str]) -> list[Entry]:
        """Returns all entries below `base` that meet the condition. A partial result is no answer."""
        with _translating_errors(f"the search in {base}"):
            return _entries(self._handle.search_s(base, ldap.SCOPE_SUBTREE, condition, list(attributes)))

    def finds_any(self, base: str, condition: str, *, besides: str = "") -> bool:
        """Whether a search has a result other than the entry `besides`. The server sends at most one."""
        with _translating_errors(f"the search in {base}"):
            try:
                found = self._handle.search_ext_s(
                    base,
                    ldap.SCOPE_SUBTREE,
                    condition,
                    list(NO_ATTRIBUTES),
                    timeout=self._settings.server_timeout_secs,
                    sizelimit=1,
                )
            except ldap.SIZELIMIT_EXCEEDED:
                return True
            return any(not is_same_dn(entry.dn, besides) for entry in _entries(found))


def _new_handle(url: str, settings: LdapSettings) -> Any:
    """Returns a handle of libldap that has not connected yet."""
    handle = ldap.initialize(url)
    handle.timeout = settings.server_timeout_secs
    options: dict[int, object] = {
        ldap.OPT_REFERRALS: 0,
        ldap.OPT_DEREF: ldap.DEREF_NEVER,
        ldap.OPT_SIZELIMIT: 0,
        ldap.OPT_TIMEOUT: settings.server_timeout_secs,
        ldap.OPT_NETWORK_TIMEOUT: settings.server_timeout_secs,
        # Without this, libldap 2.5 spins for ever in the TLS handshake with a server that hangs.
        ldap.OPT_CONNECT_ASYNC: 1,
        ldap.OPT_X_TLS_REQUIRE_CERT: ldap.OPT_X_TLS_DEMAND,
        ldap.OPT_X_TLS_PROTOCOL_MIN: ldap.OPT_X_TLS_PROTOCOL_TLS1_2,
    }
    if ldap.get_option(ldap.OPT_X_TLS_PACKAGE) == "GnuTLS":  # It ignores the lowest protocol above.
        options[ldap.OPT_X_TLS_CIPHER_SUITE] = "NORMAL:-VERS-TLS1.0:-VERS-TLS1.1"
    for option, value in (options | _authority_option(settings)).items():
        handle.set_option(option, value)
    handle.set_option(ldap.OPT_X_TLS_NEWCTX, 0)  # Only this applies the options of TLS, so it comes last.
    return handle


def _authority_option(settings: LdapSettings) -> dict[int, object]:
    system = ssl.get_default_verify_paths()
    if file := settings.ca_path or system.cafile:
        return {ldap.OPT_X_TLS_CACERTFILE: str(file)}
    if system.capath:
        return {ldap.OPT_X_TLS_CACERTDIR: system.capath}
    raise ValueError("this machine has no certificate authorities: set ca_path")


def _entries(results: Sequence[tuple[str | None, Any]]) -> list[Entry]:
    """Leaves out references to other servers, which have no DN."""
    return [Entry(dn, attributes) for dn, attributes in results if dn is not None]


@contextmanager
def _translating_errors(action: str) -> Iterator[None]:
    try:
        yield
    except (ldap.LDAPError, ValueError) as error:
        raise NoAnswer(f"{action} failed: {_describe(error)}") from None


def _describe(error: Exception) -> str:
    if isinstance(error, ldap.TIMEOUT):
        return "no answer within server_timeout_secs"
    if isinstance(error, ldap.REFERRAL):
        return "the server refers to another one, and referrals are not followed"
    facts = error.args[0] if error.args else None
    if not isinstance(facts, dict):
        return str(error)
    detail = str(facts.get("info", "")).strip("\0\n .")
    if detail == "(unknown error code)":  # All that libldap with GnuTLS says about a failed verification.
        return "the server's certificate is expired, is for another name, or is not from a trusted authority"
    if detail in ("Error in the push function", "Transport endpoint is not connected"):
        detail = "no connection"
    return f"{facts.get('desc')} ({detail})" if detail else str(facts.get("desc"))
