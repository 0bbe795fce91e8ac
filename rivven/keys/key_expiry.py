"""Asks a key provider what ends: the broker's login, and KEKs that await deletion while they wrap a key.

The provider is called on threads. While it does not answer, its last answer counts.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from typing import Final

from rivven.core.credential_expiries import DAY_MS, Expiries, Expiry, ExpiryList
from rivven.keys.metered_provider import MeteredProvider
from rivven_keys.provider import KeyGone, KeyProviderError, ProviderUnavailable
from rivven_shared.expiry_notice import notice_for

DELETION_NOTICE_MS: Final = 366 * DAY_MS
"""Longer than any provider's waiting period, because a deletion is due from the moment it is scheduled."""

KEKS_POLL_S: Final = 300.0
"""The interval for asking about the login and the KEKs in use, with one call for each."""

_LOGIN_EFFECT: Final = "no key can be opened or made, and the broker does not start"
_DELETION_EFFECT: Final = "the records under this key are lost for good"


def follow_key_expiries(
    expiries: ExpiryList,
    where: str,
    provider: Callable[[], MeteredProvider | None],
    keks_in_use: Callable[[], Collection[str]],
) -> None:
    """Keeps a provider's ends in the list.

    `where` is its section of the configuration. `provider` returns the present one, or None while there is
    none. `keks_in_use` returns the ids of its KEKs that wrap a key.
    """
    ends = KeyExpiries(where, provider, keks_in_use)
    expiries.follow(f"the login of {where}", ends.login_expiries, KEKS_POLL_S)
    expiries.follow(f"the keys of {where}", ends.kek_expiries, KEKS_POLL_S)


class KeyExpiries:
    """Two sources of the list of expiries. The arguments are those of `follow_key_expiries`."""

    def __init__(
        self,
        where: str,
        provider: Callable[[], MeteredProvider | None],
        keks_in_use: Callable[[], Collection[str]],
    ) -> None:
        self._where = where
        self._provider = provider
        self._keks_in_use = keks_in_use
        self._login: list[Expiry] = []
        self._deletions: dict[str, Expiry] = {}

    async def login_expiries(self) -> Expiries:
        if (provider := self._provider()) is None:
            self._login = []
            return Expiries()
        name = f"{self._where}.{provider.name}.auth"
        try:
            end = await asyncio.to_thread(provider.login_end)
        except KeyProviderError as error:
            return Expiries(self._login, [f"{name}: the end of the login is not known: {error}"])
        self._login = []
        if end is not None:
            notice_ms = notice_for(end.lifetime_ms)
            self._login = [Expiry("vault_token", name, end.why, end.at_ms, notice_ms, _LOGIN_EFFECT)]
        return Expiries(self._login)

    async def kek_expiries(self) -> Expiries:
        provider = self._provider()
        if provider is None or not provider.delays_deletions:
            self._deletions = {}
            return Expiries()
        name, in_use = f"{self._where}.{provider.name}", set(self._keks_in_use())
        problem: KeyProviderError | None = None
        for kek_id in sorted(in_use):
            try:
                await self._poll_deletion_time(provider, name, kek_id)
            except KeyGone:
                continue  # If its deletion was announced, that entry stays, and has ended.
            except ProviderUnavailable as error:
                problem = error
                break  # Each further key would wait for its own timeout.
            except KeyProviderError as error:
                problem = error
        in_use = set(self._keks_in_use())  # A shredding may have scheduled a deletion meanwhile.
        self._deletions = {kek_id: entry for kek_id, entry in self._deletions.items() if kek_id in in_use}
        # The error's text may name a tenant's key, so only its kind is shown.
        why = "does not answer" if isinstance(problem, ProviderUnavailable) else "refuses to describe one"
        unknown = [f"{name}: it is not known whether a key awaits deletion: the provider {why}"]
        return Expiries(list(self._deletions.values()), unknown if problem else ())

    async def _poll_deletion_time(self, provider: MeteredProvider, name: str, kek_id: str) -> None:
        at_ms = await asyncio.to_thread(provider.deletion_ms, kek_id)
        if at_ms is None:
            self._deletions.pop(kek_id, None)
        else:
            self._deletions[kek_id] = Expiry("kek", name, kek_id, at_ms, DELETION_NOTICE_MS, _DELETION_EFFECT)
