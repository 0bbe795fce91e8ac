"""What an entry of the directory says: the spelling of its name, and whether its account is disabled."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Final

import ldap.dn

STATE_ATTRIBUTES: Final = (
    "accountExpires",
    "nsAccountLock",
    "objectCategory",
    "pwdAccountLockedTime",
    "pwdEndTime",
    "shadowExpire",
    "userAccountControl",
)
"""What `why_disabled` reads."""

ID_ATTRIBUTES: Final = ("entryUUID", "objectGUID", "nsUniqueId")
"""Where OpenLDAP, Active Directory and 389 Directory Server keep an id that no later entry gets."""

_ACCOUNT_DISABLED: Final = 0x2
_LOCKED_BY_AN_ADMINISTRATOR: Final = "00000101"
"""The first day of the year 0. The time of day may be written with or without seconds."""
_SECONDS_FROM_1601_TO_1970: Final = 11_644_473_600

DnParts = tuple[frozenset[tuple[str, str]], ...]


class NoAnswer(Exception):
    """This server cannot tell. The text says why."""


class TimedOut(NoAnswer):
    """The server has stayed silent. It may still have acted on the request."""


class Withheld(NoAnswer):
    """The server works, but the entry is another server's, is hidden from us, or does not exist."""


class OverLimit(NoAnswer):
    """The server works, but a search has exceeded one of its limits."""


class Entry:
    def __init__(self, dn: str, attributes: Mapping[str, Sequence[bytes]]) -> None:
        self.dn = dn
        self._attributes = {name.lower(): values for name, values in attributes.items()}

    @property
    def unique_ids(self) -> list[str]:
        """The entry's ids in hex. A server may add a second kind of id to an old entry."""
        return [value.hex() for name in ID_ATTRIBUTES for value in self._attributes.get(name.lower(), ())]

    def values(self, attribute: str) -> list[str]:
        wanted = attribute.lower()
        if any(name.startswith(f"{wanted};range=") for name in self._attributes):
            raise NoAnswer(f"the server sent only a part of {attribute} of {self.dn}")
        return [value.decode() for value in self._attributes.get(wanted, ())]


def first_value(dn: str) -> str:
    """Returns `staff` for `cn=staff,dc=example,dc=com`."""
    return str(ldap.dn.str2dn(dn)[0][0][1])


def comparable(dn: str) -> DnParts:
    """Returns the parts of a DN, in a form that is equal for all of its spellings."""
    parts = ldap.dn.str2dn(dn)
    return tuple(frozenset((name.lower(), value.lower()) for name, value, _ in part) for part in parts)


def is_same_dn(dn: str, other: str) -> bool:
    """`other` need not be a DN: Active Directory also binds names such as `rivven@example.com`."""
    return bool(ldap.dn.is_dn(other)) and comparable(dn) == comparable(other)


def is_below(dn: str, base: str) -> bool:
    """Whether a DN is the base, or lies at any depth below it."""
    end = comparable(base)
    return comparable(dn)[-len(end) :] == end


def own_name(entry: Entry, attribute: str) -> str | None:
    """Returns the user's one name, whichever of several was typed, or None if no rule chooses it."""
    names = entry.values(attribute)
    if not names:
        raise NoAnswer(f"the attribute {attribute} of {entry.dn} cannot be read")
    if len(names) > 1:
        names = [name for name in names if name.lower() == first_value(entry.dn).lower()]
    return names[0] if len(names) == 1 else None


def why_disabled(entry: Entry, now_secs: float) -> str:
    """Returns why the account is disabled, or "" if it is not.

    A lock after wrong passwords does not count. Otherwise anybody could revoke a user's tokens by guessing.
    """
    flags = entry.values("userAccountControl")
    if entry.values("objectCategory") and not flags:  # Every account of Active Directory has both.
        raise NoAnswer(f"the attribute userAccountControl of {entry.dn} cannot be read")
    if any(int(each) & _ACCOUNT_DISABLED for each in flags):
        return "disabled (userAccountControl)"
    if any(each.startswith(_LOCKED_BY_AN_ADMINISTRATOR) for each in entry.values("pwdAccountLockedTime")):
        return "disabled (pwdAccountLockedTime)"
    if "true" in map(str.lower, entry.values("nsAccountLock")):
        return "disabled (nsAccountLock)"
    now_ticks = (now_secs + _SECONDS_FROM_1601_TO_1970) * 10**7
    if any(0 < int(ticks) <= now_ticks for ticks in entry.values("accountExpires")):
        return "expired (accountExpires)"
    if any(0 < int(day) <= now_secs / 86_400 for day in entry.values("shadowExpire")):
        return "expired (shadowExpire)"
    if any(_parse_time(each) <= now_secs for each in entry.values("pwdEndTime")):
        return "expired (pwdEndTime)"
    return ""


def _parse_time(text: str) -> float:
    """Returns the seconds since 1970 of a time such as `20270115080000Z`, which always names its zone."""
    return datetime.fromisoformat(f"{text[:8]}T{text[8:]}").timestamp()
