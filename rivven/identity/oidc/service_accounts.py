"""The issuers under which a Kubernetes cluster signs the tokens of its service accounts.

An operator can change a cluster's issuer while it runs. The kubelets then replace the pods' tokens one by
one, so for a while tokens with both names are in use.

    current issuer   the `iss` of the broker's own token, which is followed
    former issuer    one that this token had earlier; it is trusted for `former_issuer_secs` after the change

This is safe because a name comes only from the broker's own token file, never from a client's token, and the
keys for every name come only from the configured API server. The names and their ends are stored in the
data directory, so that a restart neither ends a former issuer nor prolongs it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from rivven.clock import Clock
from rivven.config.errors import ConfigError
from rivven.config.oidc import KubernetesLoginsConfig, OidcIssuerConfig, url_problem
from rivven.core.tasks import Tasks
from rivven.identity.oidc.jwt_format import MalformedJwt, parse_jwt, quote_untrusted
from rivven.identity.oidc.oidc_fetch import FetchFailed, read_broker_token
from rivven.identity.oidc.stored_issuers import StoredIssuers, read_issuers, write_issuers

FORMER_ISSUERS_MAX = 4  # each is a task that fetches keys, and a set of keys in memory
"""Limit (Configuration): former issuers of the Kubernetes cluster. Refusal: the oldest is no longer
trusted."""

_log = logging.getLogger("rivven.oidc")


def own_issuer(settings: KubernetesLoginsConfig) -> str:
    """Read the cluster's issuer from the broker's own token. Raises ConfigError."""
    try:
        claims = parse_jwt(read_broker_token(settings.token_path)).claims
    except FetchFailed as error:
        raise ConfigError.of("kubernetes", f"{error}; is a service account's token mounted?") from None
    except MalformedJwt as error:
        raise ConfigError.of("kubernetes", f"token_path: {settings.token_path}: {error}") from None
    issuer, own = claims.get("iss"), claims.get("aud")
    if not isinstance(issuer, str) or url_problem(issuer, insecure=False):
        reason = "is no https URL, so the API server has no keys for it; use a projected token"
        raise ConfigError.of("kubernetes", f"token_path: the issuer {quote_untrusted(issuer)} {reason}")
    for audience in own if isinstance(own, list) else [own]:
        if audience in settings.audiences:
            reason = "is the API server's: whoever gets a pod's usual token could log in with it"
            raise ConfigError.of("kubernetes", f"audiences: {quote_untrusted(audience)} {reason}")
    return issuer


class _FormerIssuer(NamedTuple):
    ends_at_ms: int
    ending: asyncio.Task[None]


class ClusterIssuers:
    """The current and the former issuers of the broker's Kubernetes cluster. Belongs to the event loop.

    `changed` is called after an issuer was added or has ended while the broker runs.
    """

    def __init__(
        self,
        settings: KubernetesLoginsConfig,
        current: str,
        *,
        data_dir: Path,
        clock: Clock,
        tasks: Tasks,
        changed: Callable[[], None],
    ) -> None:
        self.settings = settings
        self.current = current
        self._data_dir = data_dir
        self._clock = clock
        self._tasks = tasks
        self._changed = changed
        self._former: dict[str, _FormerIssuer] = {}
        """The oldest comes first."""

    def resume(self) -> None:
        """Go on with the issuers from before the restart. Only a start calls this."""
        stored = read_issuers(self._data_dir)
        if stored is not None:
            longest = self.settings.former_issuer_secs
            for issuer, ends_at_ms in stored.former.items():
                # The clock may have been set back, or the setting lowered.
                seconds = min(longest, (ends_at_ms - self._clock.now_ms()) // 1000)
                if seconds > 0 and issuer != self.current:
                    self._keep_trusting_former(issuer, seconds)
            if stored.current != self.current and longest > 0:  # A new pod has a new token at once.
                self._keep_trusting_former(stored.current, longest)
        if stored != self._as_stored():
            write_issuers(self._data_dir, self._as_stored())

    def names(self) -> list[str]:
        return [self.current, *self._former]

    def as_issuers(self) -> list[OidcIssuerConfig]:
        return [self.settings.as_issuer(name) for name in self.names()]

    def set_current_issuer(self, issuer: str) -> None:
        """Make `issuer` the current one. A renewed token with the same issuer changes nothing."""
        if issuer == self.current:
            return
        former, self.current = self.current, issuer
        if issuer in self._former:  # The change was taken back, or the API servers do not agree yet.
            self._former.pop(issuer).ending.cancel()
        self._keep_trusting_former(former, self.settings.former_issuer_secs)
        self._announce_and_store()

    def _keep_trusting_former(self, former: str, seconds: int) -> None:
        _log.warning(
            "the issuer of Kubernetes is now %s; tokens of %s are accepted for another %d s",
            self.current,
            former,
            seconds,
        )
        ending = self._tasks.spawn(self._distrust_after(former, seconds), f"end the issuer {former}")
        self._former[former] = _FormerIssuer(self._clock.now_ms() + 1000 * seconds, ending)
        if len(self._former) > FORMER_ISSUERS_MAX:
            oldest = next(iter(self._former))
            self._former[oldest].ending.cancel()
            self._distrust_former(oldest)

    async def _distrust_after(self, former: str, seconds: int) -> None:
        await asyncio.sleep(seconds)
        self._distrust_former(former)
        self._announce_and_store()

    def _distrust_former(self, former: str) -> None:
        del self._former[former]
        _log.info("the former issuer of Kubernetes, %s, is no longer trusted", former)

    def _announce_and_store(self) -> None:
        self._changed()
        # This blocks the event loop for one small file, twice for each change of a cluster's issuer.
        write_issuers(self._data_dir, self._as_stored())

    def _as_stored(self) -> StoredIssuers:
        return StoredIssuers(self.current, {name: each.ends_at_ms for name, each in self._former.items()})
