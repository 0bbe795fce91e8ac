"""Checks passwords and looks users up, on the first server that answers.

A call opens its own connections and closes them, so threads share none, and a renewed authority or password
counts at once. Only the directory's clear word becomes `Refused`, because a refusal ends a user's
sessions, and suspends its tokens and roles.

A refused login is final: a wrong password is not tried on the next server, where it would count again.
`ProviderAccount` decides when the broker's own password is tried again after a refusal.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial

from cryptography import x509
from ldap.dn import escape_dn_chars
from ldap.filter import escape_filter_chars

from rivven.ldap.connection import NO_ATTRIBUTES, Connection
from rivven.ldap.entries import (
    ID_ATTRIBUTES,
    STATE_ATTRIBUTES,
    Entry,
    NoAnswer,
    TimedOut,
    first_value,
    own_name,
    why_disabled,
)
from rivven.ldap.groups import find_groups
from rivven.ldap.settings import LdapSettings
from rivven.plugins import Identity, ProviderAccount, ProviderAnswer, Refused, Unavailable, report_step


class _Ambiguous(Exception):
    """Entries or servers contradict each other. That allows no login, and proves no removal."""


class _UnansweredPassword(NoAnswer):
    """A server that delays its refusals may have counted the user's bind as a failure."""


class _NoEntry(Refused):
    """The server shows no such user. Unlike a mark on an entry, that can be a fault of the directory."""


class LdapProvider:
    Settings = LdapSettings
    ignores_case = True

    def __init__(self, settings: LdapSettings) -> None:
        self._settings = settings
        self._first_server = 0
        """The index of the server that answered last, so that a dead one delays only few calls."""
        self.lookup_problem = "" if settings.bind_dn else "it has no bind_dn with which to read the directory"
        self.shared_settings = settings.shared()
        self.account: ProviderAccount | None = None
        if settings.bind_dn and settings.bind_password is not None:
            self.account = ProviderAccount(settings.bind_dn, settings.bind_password.read)
        if settings.ca_path is not None:
            try:
                x509.load_pem_x509_certificates(settings.ca_path.read_bytes())
            except ValueError:
                raise ValueError(f"ca_path: {settings.ca_path} holds no certificate in PEM") from None
            except OSError as error:
                raise ValueError(f"ca_path: {settings.ca_path}: {error.strerror}") from None

    def check_password(self, name: str, password: str) -> ProviderAnswer:
        if not name.strip() or not name.isprintable() or not password:
            return Refused(
                "the name or the password is empty, or the name is not printable", password_was_tried=False
            )
        log_in = self._find_then_bind if self._settings.bind_dn else self._bind_then_read
        try:
            return self._ask_servers(lambda url: log_in(url, name, password))
        except _Ambiguous as error:
            return Refused(str(error), password_was_tried=False)

    def look_up(self, name: str) -> ProviderAnswer:
        if self.lookup_problem:
            return Unavailable(self.lookup_problem)
        try:
            return self._ask_servers(lambda url: self._look_up_on(url, name))
        except _Ambiguous as error:
            return Unavailable(str(error))

    def look_up_group(self, name: str) -> ProviderAnswer:
        return self._ask_servers(lambda url: self._find_group_on(url, name))

    def _find_group_on(self, url: str, name: str) -> Identity | Refused:
        """A group is called by the first value of its DN, which is nearly always a `cn` or an `ou`."""
        base, value = self._settings.group_base, escape_filter_chars(name)
        if base is None:
            return Refused("group_base is not set")
        with Connection(url, self._settings) as service:
            self._bind_service(service)
            found = service.search(base, f"(|(cn={value})(ou={value}))", NO_ATTRIBUTES)
        spellings = {first_value(group.dn) for group in found}
        if not spellings:
            return Refused(f"no entry in {base} has this name")
        return Identity(name if name in spellings else min(spellings))

    def _ask_servers(self, ask: Callable[[str], Identity | Refused]) -> ProviderAnswer:
        urls, first, problems = self._settings.urls, self._first_server, []
        password_was_tried = False
        for index in (*range(first, len(urls)), *range(first)):
            url = urls[index]
            report_step(f"asking {url}" + (" with StartTLS" if url.startswith("ldap://") else ""))
            try:
                answer = ask(url)
            except NoAnswer as error:
                report_step(str(error))
                problems.append(f"{url}: {error}")
                password_was_tried |= isinstance(error, _UnansweredPassword)
            else:
                self._first_server = index
                return answer
        return Unavailable("; ".join(problems), password_was_tried)

    def _find_then_bind(self, url: str, typed: str, password: str) -> Identity | Refused:
        with Connection(url, self._settings) as service:
            self._bind_service(service)
            found = self._find_user(service, typed)
            if isinstance(found, Refused):
                return found
            user, name = found
            with Connection(url, self._settings) as own:
                if refusal := _bind_user(own, user.dn, password):
                    return refusal
            return self._identity_of(service, user, name)

    def _bind_then_read(self, url: str, typed: str, password: str) -> Identity | Refused:
        with Connection(url, self._settings) as own:
            return _bind_user(own, self._dn_of(typed), password) or self._identify(own, typed)

    def _look_up_on(self, url: str, name: str) -> Identity | Refused:
        with Connection(url, self._settings) as service:
            self._bind_service(service)
            answer = self._identify(service, name)
            if not isinstance(answer, _NoEntry):
                return answer
            self._require_sight_of_users(service, name)
        self._require_agreement_of_next_server(url, name)
        return answer

    def _require_sight_of_users(self, service: Connection, missing: str) -> None:
        """A server hides what an account may not read. A lost right must not look like a removal of all."""
        settings = self._settings
        folder, wanted, account = settings.user_folder, settings.user_filter, settings.bind_dn or ""
        anybody = f"({settings.user_attribute}=*)"
        if service.finds_any(folder, f"(&{anybody}{wanted})", besides=account):
            return
        named = self._filter_for(missing)
        if service.finds_any(folder, named):
            # A condition that the server cannot judge is not met, and neither is its opposite.
            if not service.finds_any(folder, f"(&{named}(!{wanted}))"):
                raise NoAnswer(f"user_filter names something that is unknown, or that {account} may not read")
        elif not service.finds_any(folder, anybody, besides=account):
            entry = service.read(folder, "(objectClass=*)", ["hasSubordinates"])
            if entry is None or entry.values("hasSubordinates") != ["FALSE"]:
                raise NoAnswer(f"{account} sees no user in {folder}, except perhaps itself")

    def _require_agreement_of_next_server(self, url: str, missing: str) -> None:
        """A replica that lags, or is being filled, lacks users whom nobody has removed.

        Only one more server is asked, and its silence counts as agreement, so that dead servers cannot use
        up the time of each lookup and keep a leaver's sessions open.
        """
        urls = self._settings.urls
        other = urls[(urls.index(url) + 1) % len(urls)]
        if other == url:
            return
        report_step(f"asking {other} whether it agrees")
        try:
            with Connection(other, self._settings) as service:
                self._bind_service(service)
                found = self._find_user(service, missing)
        except NoAnswer as error:
            report_step(str(error))
            return
        if not isinstance(found, Refused):
            raise _Ambiguous(f"the servers disagree: {other} has {found[0].dn}, and {url} does not")

    def _bind_service(self, connection: Connection) -> None:
        assert self.account is not None
        dn = self.account.name
        if refusal := self.account.log_in(connection.url, partial(connection.bind, dn)):
            raise NoAnswer(f"the bind as {dn} (bind_dn) was refused: {refusal}")
        report_step(f"verified the server's certificate, and bound as {dn}")

    def _identify(self, connection: Connection, typed: str) -> Identity | Refused:
        found = self._find_user(connection, typed)
        if isinstance(found, Refused):
            return found
        return self._identity_of(connection, *found)

    def _identity_of(self, connection: Connection, user: Entry, name: str) -> Identity:
        first_id, *other_ids = user.unique_ids or [""]
        return Identity(name, *find_groups(connection, self._settings, user, name), first_id, other_ids)

    def _find_user(self, connection: Connection, typed: str) -> tuple[Entry, str] | Refused:
        """Returns the entry of an enabled user, and the directory's spelling of the name."""
        user = self._find_entry(connection, typed)
        if user is None:
            reason = f"no entry in {self._settings.user_folder} has this name and matches user_filter"
            return _NoEntry(reason, password_was_tried=False)
        report_step(f"found {user.dn}")
        if state := why_disabled(user, time.time()):
            return Refused(f"{user.dn} is {state}", password_was_tried=False, is_disabled=True)
        attribute = self._settings.user_attribute
        name = own_name(user, attribute)
        if name is None:
            raise _Ambiguous(f"{user.dn} has several values of {attribute}, and its DN begins with none")
        # Through a second name, an entry could otherwise become the principal of another entry.
        # A search also matches values that `values` lacks, such as those of `uid;lang-en`.
        if name.lower() != typed.lower() or len(user.values(attribute)) > 1:
            namesake = self._find_entry(connection, name)
            if namesake is None or namesake.dn != user.dn:
                raise _Ambiguous(f"the name {name} does not lead back to {user.dn}")
        return user, name

    def _find_entry(self, connection: Connection, name: str) -> Entry | None:
        settings = self._settings
        attributes = [settings.user_attribute, *STATE_ATTRIBUTES, *ID_ATTRIBUTES]
        if settings.groups_by == "memberOf":
            attributes.append("memberOf")
        if settings.user_dn:
            dn = self._dn_of(name)
            report_step(f"reading {dn}")
            return connection.read(dn, settings.user_filter, attributes)
        condition = f"(&{self._filter_for(name)}{settings.user_filter})"
        report_step(f"searching {settings.user_folder} for {condition}")
        found = connection.search(settings.user_folder, condition, attributes)
        if len(found) > 1 and not all(why_disabled(each, time.time()) for each in found):
            raise _Ambiguous(f"{len(found)} entries have this name, such as {found[0].dn} and {found[1].dn}")
        return found[0] if found else None

    def _filter_for(self, name: str) -> str:
        return f"({self._settings.user_attribute}={escape_filter_chars(name)})"

    def _dn_of(self, name: str) -> str:
        return f"{self._settings.user_attribute}={escape_dn_chars(name)},{self._settings.user_folder}"


def _bind_user(connection: Connection, dn: str, password: str) -> Refused | None:
    try:
        refusal = connection.bind(dn, password)
    except TimedOut as error:
        raise _UnansweredPassword(str(error)) from None
    if refusal:
        return Refused(f"the directory refused the password: {refusal}")
    report_step(f"the directory accepted the password of {dn}")
    return None
