"""The issuers under which a Kubernetes cluster signs the tokens of its service accounts.

An operator can change a cluster's issuer while it runs. The kubelets then replace the pods' tokens one by
one, so for a while tokens with both names are in use.

    current issuer   the `iss` of the broker's own token, which is followed
    former issuer    one that this token had earlier; it is trusted for `former_issuer_secs` after the change

This is safe because a name comes only from the broker's own token file, never from a client's token, and the
keys for every name come only from the configured API server. Former issuers are not stored: a restart ends
them.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from rivven.config.oidc import KubernetesLoginsConfig, OidcIssuerConfig, url_problem
from rivven.config.problems import ConfigError
from rivven.core.tasks import Tasks
from rivven.identity.jwt_format import MalformedJwt, parse_jwt, shown
from rivven.identity.oidc_fetch import FetchFailed, own_token

FORMER_ISSUERS_MAX = 4  # each is a task that fetches keys, and a set of keys in memory
"""Limit (Configuration): former issuers of the Kubernetes cluster. Refusal: the oldest is no longer
trusted."""

_log = logging.getLogger("rivven.oidc")


def own_issuer(settings: KubernetesLoginsConfig) -> str:
    """Read the cluster's issuer from the broker's own token. Raises ConfigError."""
    try:
        claims = parse_jwt(own_token(settings.token_path)).claims
    except FetchFailed as error:
        raise ConfigError.of("kubernetes", f"{error}; is a service account's token mounted?") from None
    except MalformedJwt as error:
        raise ConfigError.of("kubernetes", f"token_path: {settings.token_path}: {error}") from None
    issuer, own = claims.get("iss"), claims.get("aud")
    if not isinstance(issuer, str) or url_problem(issuer, insecure=False):
        reason = "is no https URL, so the API server has no keys for it; use a projected token"
        raise ConfigError.of("kubernetes", f"token_path: the issuer {shown(issuer)} {reason}")
    for audience in own if isinstance(own, list) else [own]:
        if audience in settings.audiences:
            reason = "is the API server's: whoever gets a pod's usual token could log in with it"
            raise ConfigError.of("kubernetes", f"audiences: {shown(audience)} {reason}")
    return issuer


class ClusterIssuers:
    """The current and the former issuers of the broker's Kubernetes cluster. Belongs to the event loop.

    `changed` is called after an issuer was added or has ended.
    """

    def __init__(
        self, settings: KubernetesLoginsConfig, current: str, tasks: Tasks, changed: Callable[[], None]
    ) -> None:
        self.settings = settings
        self.current = current
        self._tasks = tasks
        self._changed = changed
        self._former: dict[str, asyncio.Task[None]] = {}
        """Each former issuer with the task that ends it, the oldest first."""

    def names(self) -> list[str]:
        return [self.current, *self._former]

    def as_issuers(self) -> list[OidcIssuerConfig]:
        return [self.settings.as_issuer(name) for name in self.names()]

    def change_to(self, issuer: str) -> None:
        """Make `issuer` the current one. A renewed token with the same issuer changes nothing."""
        if issuer == self.current:
            return
        former, self.current = self.current, issuer
        _log.warning(
            "the issuer of Kubernetes is now %s; tokens of %s are accepted for another %d s",
            issuer,
            former,
            self.settings.former_issuer_secs,
        )
        if issuer in self._former:  # The change was taken back, or the API servers do not agree yet.
            self._former.pop(issuer).cancel()
        self._former[former] = self._tasks.spawn(self._end_later(former), f"end the issuer {former}")
        if len(self._former) > FORMER_ISSUERS_MAX:
            oldest = next(iter(self._former))
            self._former[oldest].cancel()
            self._end(oldest)
        else:
            self._changed()

    async def _end_later(self, former: str) -> None:
        await asyncio.sleep(self.settings.former_issuer_secs)
        self._end(former)

    def _end(self, former: str) -> None:
        del self._former[former]
        _log.info("the former issuer of Kubernetes, %s, is no longer trusted", former)
        self._changed()
