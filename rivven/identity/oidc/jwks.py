"""Fetches the keys of all trusted issuers in the background and caches them.

    start, every refresh_s    fetch; a failure keeps the last good set and is tried again soon
    a login with unknown kid  joins the issuer's next fetch, at most one per REFETCH_SECONDS_MIN

An unauthenticated peer can name any kid, so fetches have a minimum interval, and waiting logins are limited
in number (per issuer and address) and time. A kid that was just not found is refused without a new fetch.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter, OrderedDict
from collections.abc import Awaitable, Callable, Sequence

from rivven.clock import Clock
from rivven.core.tasks import Tasks
from rivven.errors import ErrorCode
from rivven.identity.authenticator import Deferred, Rejected, Step
from rivven.identity.oidc.jwk_set import JwkSet, NoMatchingKey, VerificationKey
from rivven.identity.oidc.jwt_format import quote_untrusted
from rivven.identity.oidc.oidc_fetch import FetchFailed, KeySource
from rivven.telemetry.security_metrics import SecurityMetrics

REFETCH_SECONDS_MIN = 5.0
"""Least interval between fetches of one issuer's keys, so the provider gets at most twelve a minute."""

RETRY_SECONDS_MAX = 60.0
"""The pause after failed fetches doubles from REFETCH_SECONDS_MIN up to this."""

WAIT_SECONDS_MAX = 12.0
"""The longest that a login waits for keys: one interval plus a slow fetch. Clients wait 30 s or more."""

WAITING_MAX = 64
"""The most logins that may wait for one issuer's keys. Each holds a token of up to 16 KiB."""

WAITING_PER_HOST_MAX = 8
"""The most waiting logins per address, so that one unauthenticated peer cannot fill the queue."""

UNKNOWN_KIDS_MAX = 256
UNKNOWN_KID_SECONDS = 30.0
"""For how long a key id that a fetch did not find is refused without another fetch."""

_log = logging.getLogger("rivven.oidc")

Fetch = Callable[[KeySource], Awaitable[JwkSet]]


def _undecided(kid: str | None, cause: str) -> Rejected:
    """The refusal of a token that may be valid. HTTP answers 503, because senders take a 401 as final."""
    return Rejected(
        f"kid: {quote_untrusted(kid)} is unknown, and {cause}",
        code=ErrorCode.REQUEST_TIMED_OUT,
        text="the token cannot be checked now; try again",
        unavailable=True,
    )


class IssuerKeys:
    """Fetches and caches the public keys with which one issuer signs its JWTs."""

    def __init__(
        self,
        source: KeySource,
        fetch: Fetch,
        clock: Clock,
        tasks: Tasks,
        observer: SecurityMetrics | None = None,
    ) -> None:
        self.source = source
        self.failures = 0
        """Failed fetches since the last good one."""
        self._fetch = fetch
        self._clock = clock
        self._tasks = tasks
        self._observer = observer
        self._keys = JwkSet(())
        self._next_fetch_at = 0.0
        self._fetching = False
        self._pending: asyncio.Task[None] | None = None
        self._waiting: Counter[str] = Counter()
        self._unknown: OrderedDict[str, float] = OrderedDict()

    def find(self, kid: str | None, algorithm: str) -> VerificationKey | None:
        return self._keys.choose(kid, algorithm)

    async def refresh_periodically(self) -> None:
        """Fetch the keys periodically until cancelled."""
        while True:
            await asyncio.shield(self._next_fetch())
            failures = min(self.failures, 8)  # 2^8 is past every maximum; keeps the number small
            pause = min(REFETCH_SECONDS_MIN * 2**failures, RETRY_SECONDS_MAX)
            await asyncio.sleep(pause if failures else self.source.refresh_s)

    def refusal(self, kid: str | None, host: str) -> Rejected | None:
        """Why a login with the unknown key id `kid` is refused without waiting for the next key fetch. None
        if the login may wait.
        """
        if kid is not None and self._unknown.get(kid, 0.0) > self._clock.monotonic():
            return Rejected(f"kid: {quote_untrusted(kid)} was not a key of {self.source.issuer} a moment ago")
        if self._waiting[host] >= WAITING_PER_HOST_MAX or self._waiting.total() >= WAITING_MAX:
            return _undecided(kid, f"too many logins wait for keys of {self.source.issuer}")
        return None

    async def wait(self, kid: str | None, host: str) -> Rejected | None:
        """Wait until a fetch of the issuer's keys that began after this call has ended, or until the
        timeout. Returns the login's refusal if no keys have come.
        """
        self._waiting[host] += 1
        before = self._keys
        try:
            async with asyncio.timeout(WAIT_SECONDS_MAX):
                if self._fetching and self._pending is not None:  # the running fetch may return stale keys
                    await asyncio.shield(self._pending)
                if self._keys is before if kid is None else not self._has_key(kid):
                    await asyncio.shield(self._next_fetch())
        except TimeoutError:
            return _undecided(kid, f"the keys of {self.source.issuer} have not come in time")
        finally:
            self._waiting[host] -= 1
            if not self._waiting[host]:
                del self._waiting[host]
        if kid is not None and self._has_key(kid):
            return None
        if self.failures:
            return _undecided(kid, f"the keys of {self.source.issuer} cannot be fetched")
        if kid is not None:
            self._remember_unknown(kid)
        return None

    def _has_key(self, kid: str) -> bool:
        return any(key.kid == kid for key in self._keys.keys)

    def _next_fetch(self) -> asyncio.Task[None]:
        """Returns the running or scheduled fetch task, and starts one if there is none."""
        if self._pending is None or self._pending.done():
            self._pending = self._tasks.spawn(self._fetch_when_due(), f"keys of {self.source.issuer}")
        return self._pending

    async def _fetch_when_due(self) -> None:
        wait = self._next_fetch_at - self._clock.monotonic()
        if wait > 0:
            await asyncio.sleep(wait)
        self._fetching = True
        try:
            keys = await self._fetch(self.source)
        except FetchFailed as error:
            self._on_fetch_failed(str(error))
        except Exception as error:  # noqa: BLE001 - keys that are no longer refreshed are an outage
            _log.exception("fetching the keys of %s failed unexpectedly", self.source.issuer)
            self._on_fetch_failed(type(error).__name__)
        else:
            self._on_keys_fetched(keys)
        finally:
            self._fetching = False
            self._next_fetch_at = self._clock.monotonic() + REFETCH_SECONDS_MIN

    def _on_keys_fetched(self, keys: JwkSet) -> None:
        if self.failures or not self._keys.keys:
            _log.info("%d keys of %s fetched", len(keys.keys), self.source.issuer)
        if keys.left_out != self._keys.left_out:
            _log.warning("keys of %s left out: %s", self.source.issuer, "; ".join(keys.left_out[:5]))
        self._keys = keys
        self.failures = 0
        self._report_fetch_result(True)

    def _on_fetch_failed(self, reason: str) -> None:
        self.failures += 1
        kept = len(self._keys.keys)
        _log.warning("the keys of %s cannot be fetched (%d kept): %s", self.source.issuer, kept, reason)
        self._report_fetch_result(False)

    def _report_fetch_result(self, ok: bool) -> None:
        if self._observer is not None:
            self._observer.keys_fetched(self.source.issuer, ok)

    def _remember_unknown(self, kid: str) -> None:
        self._unknown.pop(kid, None)
        self._unknown[kid] = self._clock.monotonic() + UNKNOWN_KID_SECONDS
        if len(self._unknown) > UNKNOWN_KIDS_MAX:
            self._unknown.popitem(last=False)


class Jwks:
    """The signing keys of all trusted issuers. It implements `jwt_verifier.SigningKeys`, and runs on the
    event loop.
    """

    def __init__(
        self, fetch: Fetch, clock: Clock, tasks: Tasks, observer: SecurityMetrics | None = None
    ) -> None:
        self._fetch = fetch
        self._clock = clock
        self._tasks = tasks
        self._observer = observer
        self._issuers: dict[str, tuple[IssuerKeys, asyncio.Task[None]]] = {}

    def follow(self, sources: Sequence[KeySource]) -> None:
        """Refresh the signing keys of exactly these issuers from now on. An issuer whose source is unchanged
        keeps its cached keys.
        """
        wanted = {source.issuer: source for source in sources}
        for issuer, (keys, task) in list(self._issuers.items()):
            if wanted.get(issuer) != keys.source:
                task.cancel()
                del self._issuers[issuer]
        for issuer, source in wanted.items():
            if issuer not in self._issuers:
                keys = IssuerKeys(source, self._fetch, self._clock, self._tasks, self._observer)
                task = self._tasks.spawn(keys.refresh_periodically(), f"refresh the keys of {issuer}")
                self._issuers[issuer] = (keys, task)

    def failing(self) -> list[str]:
        """Returns the issuers whose keys could not be fetched at the last attempt."""
        return [issuer for issuer, (keys, _) in self._issuers.items() if keys.failures]

    def find(self, issuer: str, kid: str | None, algorithm: str) -> VerificationKey | None:
        found = self._issuers.get(issuer)
        if found is None:
            raise NoMatchingKey(f"the keys of {issuer} are not fetched, because it is not a trusted issuer")
        return found[0].find(kid, algorithm)

    def wait(
        self, issuer: str, kid: str | None, host: str, resume: Callable[[int, Rejected | None], Step]
    ) -> Deferred | Rejected:
        keys = self._issuers[issuer][0]
        refusal = keys.refusal(kid, host)
        if refusal is not None:
            return refusal

        async def outcome() -> Step:
            failure = await keys.wait(kid, host)
            return resume(self._clock.now_ms(), failure)

        return Deferred(outcome)
