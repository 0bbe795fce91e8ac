"""Combines the users of the users file and of the metadata in one directory.

It answers from memory on the event loop, and neither reads files nor submits changes. `replace_file_users`
supplies the file's users, and `changed` is called after a metadata commit. If simultaneous changes put a name
in both places, the file wins, because the operator controls it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, Protocol

from rivven.identity.authenticator import Authenticated, Credential
from rivven.identity.password_verifiers import (
    Argon2Password,
    Argon2Shape,
    PasswordVerifier,
    ScramPassword,
)
from rivven.protocol.scram import ScramMechanism, ScramVerifier
from rivven.types import WILDCARD, Principal

USER_NAME_LENGTH_MAX = 255
"""The most characters of a user name, which appears in principals, ACLs and log lines.

Limit (Users, ACLs and quotas): name of a user made over the Admin API, in characters. Refusal: 422.
"""


def check_user_name(name: str) -> None:
    """Raises ValueError for an empty, overlong or unprintable name, or the wildcard."""
    if not name or len(name) > USER_NAME_LENGTH_MAX:
        raise ValueError(f"a user name must have 1 to {USER_NAME_LENGTH_MAX} characters")
    if not name.isprintable() or name != name.strip():
        raise ValueError("a user name must have no control characters and no space at its ends")
    if name == WILDCARD:
        raise ValueError("a user cannot be called *: ACLs for User:* mean everybody")


def group_change(at_login: Sequence[str] | None, now: Sequence[str]) -> str | None:
    """How a user's groups have changed since a login, or None. `at_login` is None if there is no session.

    A session keeps the groups of its login, so any change must end it. That includes joining a group, which
    may bring a denial, now or by a later rule.
    """
    if at_login is None or set(at_login) == set(now):
        return None
    return "joined a group" if set(at_login) < set(now) else "was taken out of a group"


class StoredUser(Protocol):
    """A user of the metadata. `version` changes whenever one of its credentials does."""

    @property
    def name(self) -> str: ...
    @property
    def enabled(self) -> bool: ...
    @property
    def groups(self) -> tuple[str, ...]: ...
    @property
    def version(self) -> int: ...
    @property
    def verifiers(self) -> tuple[ScramVerifier, ...]: ...


class UserStore(Protocol):
    """The users of the metadata; `version` rises with every change of any of them."""

    @property
    def version(self) -> int: ...
    def find(self, name: str) -> StoredUser | None: ...
    def names(self) -> Sequence[str]: ...
    def groups(self) -> frozenset[str]: ...


@dataclass(frozen=True, slots=True)
class FileUser:
    """A user of the users file."""

    name: str
    enabled: bool = True
    groups: tuple[str, ...] = ()
    roles: tuple[str, ...] = ()
    verifiers: tuple[ScramVerifier, ...] = field(default=(), repr=False)
    passwords: tuple[Argon2Password, ...] = field(default=(), repr=False)
    """Ways to check a password that arrives in the clear, other than the SCRAM verifiers."""
    password_check: bytes = field(default=b"", repr=False)
    """For a password file, whose verifiers get new salts at each start: a few bits of a hash that stays."""

    @property
    def identifying_secrets(self) -> list[bytes]:
        """The values by which the user is told from a namesake, also after a restart."""
        if self.password_check:
            return [self.password_check]
        return [each.stored_key for each in self.verifiers] + [each.phc.encode() for each in self.passwords]

    @property
    def secrets(self) -> tuple[object, ...]:
        """The values that a login is checked against. If they change, the credential has changed."""
        return (self.verifiers, self.passwords)


@dataclass(frozen=True, slots=True)
class User:
    """A snapshot of a user. `version` changes whenever one of its credentials does."""

    name: str
    enabled: bool
    groups: tuple[str, ...]
    roles: tuple[str, ...]
    source: Literal["file", "metadata"]
    version: int
    mechanisms: tuple[tuple[ScramMechanism, int], ...] = ()
    """SCRAM mechanisms with their iterations."""


class Users:
    """The directory of local users, for SASL mechanisms, API tokens and authorization."""

    def __init__(self, store: UserStore) -> None:
        self._store = store
        self._file: dict[str, FileUser] = {}
        self._file_versions: dict[str, int] = {}
        self._generation = 0
        self._names: tuple[int, list[str]] | None = None
        self._groups: tuple[int, frozenset[str]] | None = None
        self._departed_groups: frozenset[str] = frozenset()
        self._other = (-1, "")
        """Any one stored user, as (the user store's version, the user's name). It stands in for an unknown
        name, so that the lookup in `_find_in_constant_time` takes constant time.
        """
        self.argon2: tuple[Argon2Shape, ...] = ()
        """The distinct cost parameters of the Argon2id hashes in the users file."""
        self.on_change: list[Callable[[], None]] = []
        """Called after any user may have changed."""
        self.on_file_change: list[Callable[[], None]] = []

    # -- reading ---------------------------------------------------------------------------------------------

    @property
    def version(self) -> int:
        """A counter that rises whenever any user changes."""
        return self._generation + self._store.version

    def find(self, name: str) -> User | None:
        """The user of that name, enabled or not."""
        known = self._file.get(name)
        if known is not None:
            # File users have odd versions and metadata users even ones, so a move changes the version.
            version = 2 * self._file_versions[name] + 1
            shapes = _mechanisms_and_iterations(known.verifiers)
            return User(name, known.enabled, known.groups, known.roles, "file", version, shapes)
        stored = self._store.find(name)
        if stored is None:
            return None
        shapes = _mechanisms_and_iterations(stored.verifiers)
        return User(name, stored.enabled, stored.groups, (), "metadata", 2 * stored.version, shapes)

    def names(self) -> list[str]:
        """Every user's name, sorted."""
        version = self.version
        if self._names is None or self._names[0] != version:
            self._names = (version, sorted({*self._file, *self._store.names()}))
        return self._names[1].copy()

    def file_users(self) -> list[FileUser]:
        return list(self._file.values())

    def in_file(self, name: str) -> bool:
        """Whether the users file holds the user, so that nothing else may change it."""
        return name in self._file

    @property
    def any(self) -> bool:
        """Whether there is a user at all."""
        return bool(self._file) or bool(self._store.names())

    def scram_verifier(self, name: str, mechanism: ScramMechanism) -> ScramVerifier | None:
        """Returns the user's SCRAM verifier, or None if there is none or the user is disabled."""
        known, counts = self._find_in_constant_time(name)
        found = None
        for verifier in known.verifiers:
            if verifier.mechanism is mechanism:
                found = verifier
        return found if counts else None

    def scram_shape(self, name: str) -> tuple[int, int] | None:
        """Iterations and salt length of a user's first SCRAM verifier; None also for a disabled user."""
        known, counts = self._find_in_constant_time(name)
        shape = None
        for verifier in known.verifiers[:1]:
            shape = verifier.iterations, len(verifier.salt)
        return shape if counts else None

    def _find_in_constant_time(self, name: str) -> tuple[FileUser | StoredUser, bool]:
        """Look up a user in constant time. Returns the user, or a substitute for an unknown name, and whether
        the named user exists and is enabled.

        It takes the same time for a file user, a metadata user, a disabled user and an unknown name, so the
        timing of a login's first answer reveals nothing.
        """
        of_file, stored = self._file.get(name), self._store.find(name)
        version = self._store.version
        if version != self._other[0]:
            self._other = (version, next(iter(self._store.names()), ""))
        # Always look up one name that exists and one that does not, in either order.
        other = self._store.find(self._other[1] if stored is None else "")
        known = of_file if of_file is not None else stored
        return known or other or _NOBODY, known is not None and known.enabled

    def password_verifier(self, name: str) -> PasswordVerifier | None:
        """Returns the verifier for cleartext passwords, or None if there is none or the user is disabled."""
        file_user = self._file.get(name)
        known = file_user or self._store.find(name)
        if known is None or not known.enabled:
            return None
        if file_user is not None and file_user.passwords:
            return file_user.passwords[0]
        return ScramPassword(known.verifiers[0]) if known.verifiers else None

    def groups_of(self, name: str) -> tuple[str, ...]:
        """The local groups of a user; none for an unknown one."""
        user = self.find(name)
        return user.groups if user is not None else ()

    def roles_of(self, name: str) -> tuple[str, ...]:
        """The roles the users file gives a user; those of the metadata are bindings and kept there."""
        user = self._file.get(name)
        return user.roles if user is not None else ()

    def known_groups(self) -> frozenset[str]:
        """Every local group that has a member, or has just left the users file. External groups with these
        names grant nothing.
        """
        version = self.version
        if self._groups is None or self._groups[0] != version:
            self._groups = (version, self.file_groups() | self._departed_groups | self._store.groups())
        return self._groups[1]

    def file_groups(self) -> frozenset[str]:
        return frozenset(group for user in self._file.values() for group in user.groups)

    def is_last_member(self, name: str, group: str) -> bool:
        """Whether a group of this user would stop being local without it."""
        if group in self._departed_groups:
            return False
        return not any(group in self.groups_of(other) for other in self.names() if other != name)

    def identity(self, name: str) -> Authenticated | None:
        """The identity of a user whose password was verified; None for an unknown or disabled user."""
        user = self.find(name)
        if user is None or not user.enabled:
            return None
        credential = Credential("password", name, user.version, is_stored=True)
        return Authenticated(Principal("User", name), groups=user.groups, credential=credential)

    def no_longer_valid(self, credential: Credential, groups: Sequence[str] | None) -> str | None:
        """Why a session that was opened with this password and these groups must end, None if it may go on.

        Other kinds of credentials are not judged here.
        """
        if credential.kind != "password":
            return None
        user = self.find(credential.id)
        if user is None:
            return "the user was deleted"
        if not user.enabled:
            return "the user was disabled"
        if user.version != credential.version:
            return "the user's password was changed"
        change = group_change(groups, user.groups)
        return change and f"the user {change}"

    # -- changing --------------------------------------------------------------------------------------------

    def replace_file_users(self, users: Mapping[str, FileUser]) -> None:
        """Replace the users that come from the users file. Raises UserConflict if the metadata has a user of
        the same name.
        """
        both = sorted(name for name in users if self._store.find(name) is not None)
        if both:
            raise UserConflict(both)
        self._generation += 1
        versions = {}
        for name, user in users.items():
            before = self._file.get(name)
            same = before is not None and before.secrets == user.secrets
            versions[name] = self._file_versions[name] if same else self._generation
        self._file, self._file_versions = dict(users), versions
        self.argon2 = tuple(
            sorted({password.shape for user in users.values() for password in user.passwords})
        )
        for listener in self.on_file_change:
            listener()
        self.changed()

    def keep_groups_local(self, departed: frozenset[str]) -> bool:
        """Takes the groups that have left the file, and still count as local. Returns whether that is new."""
        if departed == self._departed_groups:
            return False
        self._departed_groups = departed
        self._generation += 1
        self.changed()
        return True

    def changed(self) -> None:
        """Notify the subscribers that users may have changed."""
        for listener in self.on_change:
            listener()


_NOBODY = FileUser("", enabled=False)


class UserConflict(Exception):
    """Names that are in the users file and in the metadata at once."""

    def __init__(self, names: Sequence[str]) -> None:
        shown = ", ".join(names[:_NAMES_SHOWN_MAX]) + (", ..." if len(names) > _NAMES_SHOWN_MAX else "")
        super().__init__(f"defined both in the users file and in the metadata: {shown}")
        self.names = tuple(names)


_NAMES_SHOWN_MAX = 10
"""The most names that a UserConflict message lists, to keep it readable."""


def _mechanisms_and_iterations(verifiers: Sequence[ScramVerifier]) -> tuple[tuple[ScramMechanism, int], ...]:
    return tuple((verifier.mechanism, verifier.iterations) for verifier in verifiers)
