"""One connection to one server, which has verified TLS before it carries a name or a password.

libldap does no networking here (see `transport`), so neither ldap.conf nor a variable `LDAP*` can weaken TLS.
"""

from __future__ import annotations

import os
import socket
import ssl
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import Final
from urllib.parse import urlsplit

import ldap
from ldap.extop import ExtendedRequest

from rivven.ldap.entries import Entry, NoAnswer, OverLimit, TimedOut, Withheld, is_same_dn
from rivven.ldap.settings import LdapSettings
from rivven.ldap.transport import Relay, connect, start_tls

NO_ATTRIBUTES: Final = ("1.1",)
"""Asks only for DNs. An empty list would ask for every attribute."""

_DEFAULT_PORTS: Final = {"ldap": 389, "ldaps": 636}
_START_TLS: Final = "1.3.6.1.4.1.1466.20037"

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
        self.url, self._settings = url, settings

    def __enter__(self) -> Connection:
        with ExitStack() as opened:
            server = self._connect_with_tls(opened)
            with _translating_errors("setting up libldap"):
                self._relay = opened.enter_context(closing(Relay(server, self._settings.server_timeout_secs)))
            self._opened = opened.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        with self._opened:
            self._relay.unbind()

    def _connect_with_tls(self, opened: ExitStack) -> ssl.SSLSocket:
        url, timeout_secs = urlsplit(self.url), self._settings.server_timeout_secs
        host = url.hostname or ""
        with _translating_errors("connecting"):
            server = opened.enter_context(connect(host, url.port or _DEFAULT_PORTS[url.scheme], timeout_secs))
        if url.scheme == "ldap":
            _request_tls(server, timeout_secs)
        with _translating_errors("setting up TLS"):
            return opened.enter_context(start_tls(server, host, self._settings.ca_path, timeout_secs))

    def bind(self, dn: str, password: str) -> str:
        """Returns why the server refuses the password, or "" if it accepts it."""
        if not password:  # Servers take that for an anonymous bind, and report success.
            return "the password is empty"
        with _translating_errors("the bind"):
            try:
                self._relay.answer_to(self._relay.handle.simple_bind(dn, password))
            except _BIND_REFUSALS as error:
                return _describe(error)
        return ""

    def read(self, dn: str, condition: str, attributes: Sequence[str]) -> Entry | None:
        """Returns the entry with this DN, if it exists here, is readable and meets the condition."""
        with _translating_errors(f"reading {dn}"), suppress(ldap.NO_SUCH_OBJECT, ldap.INVALID_DN_SYNTAX):
            found = self._search(dn, ldap.SCOPE_BASE, condition, attributes)
            return found[0] if found else None
        return None

    def search(self, base: str, condition: str, attributes: Sequence[str]) -> list[Entry]:
        """Returns all entries below `base` that meet the condition. A partial result is no answer."""
        with _translating_errors(f"the search in {base}"):
            return self._search(base, ldap.SCOPE_SUBTREE, condition, attributes)

    def finds_any(self, base: str, condition: str, *, besides: str = "") -> bool:
        """Whether a search has a result other than the entry `besides`. The server sends at most one."""
        with _translating_errors(f"the search in {base}"):
            try:
                found = self._search(base, ldap.SCOPE_SUBTREE, condition, NO_ATTRIBUTES, size_limit=1)
            except ldap.SIZELIMIT_EXCEEDED:
                return True
            return any(not is_same_dn(entry.dn, besides) for entry in found)

    def _search(
        self, base: str, scope: int, condition: str, attributes: Sequence[str], *, size_limit: int = 0
    ) -> list[Entry]:
        """Leaves out references to other servers, which have no DN."""
        time_limit = self._settings.server_timeout_secs  # The server need not search for longer than we wait.
        request_id = self._relay.handle.search_ext(
            base, scope, condition, list(attributes), timeout=time_limit, sizelimit=size_limit
        )
        return [Entry(dn, values) for dn, values in self._relay.answer_to(request_id) if dn is not None]


def _request_tls(server: socket.socket, timeout_secs: float) -> None:
    """Has a relay of its own, so that nothing which came without TLS can pass for a later answer."""
    with _translating_errors("StartTLS"), closing(Relay(server, timeout_secs)) as relay:
        relay.answer_to(relay.handle.extop(ExtendedRequest(_START_TLS, None)))


@contextmanager
def _translating_errors(action: str) -> Iterator[None]:
    try:
        yield
    except (ldap.REFERRAL, ldap.INSUFFICIENT_ACCESS, ldap.NO_SUCH_OBJECT) as error:
        raise Withheld(f"{action} failed: {_describe(error)}") from None
    except (ldap.SIZELIMIT_EXCEEDED, ldap.ADMINLIMIT_EXCEEDED) as error:
        raise OverLimit(f"{action} failed: {_describe(error)}") from None
    except (ldap.LDAPError, OSError, ValueError) as error:
        kind = TimedOut if isinstance(error, TimeoutError) else NoAnswer
        raise kind(f"{action} failed: {_describe(error)}") from None


def _describe(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return "no answer within server_timeout_secs"
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the server's certificate is not accepted: {error.verify_message}"
    if isinstance(error, OSError):
        return error.strerror or str(error)
    if isinstance(error, ldap.REFERRAL):
        return "the server refers to another one, and referrals are not followed"
    facts = error.args[0] if error.args else None
    if not isinstance(facts, dict):
        return str(error)
    detail = str(facts.get("info", "")).strip("\0\n .")
    if detail == os.strerror(facts.get("errno", 0)):  # python-ldap's filler, from the relay's socket pair.
        detail = ""
    return f"{facts.get('desc')} ({detail})" if detail else str(facts.get("desc"))
