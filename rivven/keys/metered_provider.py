"""The broker's only way to its key provider. It counts calls, and turns exceptions into KeyProviderError.

Only the type of an unexpected exception is shown, because its text may contain a secret, such as a URL with a
token.

While the broker moves to another provider (`keys.provider_move`), `previous` is the one that it leaves. Only
`unwrap` falls back to that. All parts of the broker share one instance, so `adopt` switches them all at once.
"""

from __future__ import annotations

import copy
import hmac
import threading
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from rivven_keys.keyring_file import KeyringFile
from rivven_keys.provider import (
    BuiltInProvider,
    DelayedDeletion,
    Destruction,
    EndingLogin,
    KekInfo,
    KekState,
    KeyGone,
    KeyMismatch,
    KeyProviderError,
    KeyRefused,
    LoginEnd,
    ProviderUnavailable,
    ReplicatedKeys,
    WrappedKey,
    check_opens,
)

OPERATIONS: Final = ("current_id", "wrap", "unwrap", "rotate", "destroy", "state", "describe")
OUTCOMES: Final = ("ok", "unavailable", "refused", "gone", "mismatch", "failed")
_OUTCOME_OF: Final = (
    (ProviderUnavailable, "unavailable"),
    (KeyRefused, "refused"),
    (KeyGone, "gone"),
    (KeyMismatch, "mismatch"),
)


class MeteredProvider:
    """A `KeyProvider` and `KeyLifecycle` that wraps another provider, and is thread-safe if that one is."""

    def __init__(
        self,
        provider: BuiltInProvider,
        location: str = "",
        key_names: Mapping[str, str] | None = None,
        previous: MeteredProvider | None = None,
    ) -> None:
        self._provider = provider
        self.location = location
        """Where the provider keeps its keys, as `config.storage.provider_location` says it."""
        self._key_names = key_names or {}
        self.previous = previous
        self._calls: Counter[tuple[str, str]] = Counter()
        self._lock = threading.Lock()
        self.node_id: int | None = None
        """This id replaces {node} in key names, because nodes share no KEK."""
        self.runs_alone = False
        self.refusal = ""
        """Why this node may not rotate or destroy the provider's keys; empty if it may."""

    def adopt(self, other: MeteredProvider) -> None:
        """Exchanges providers with `other`, which the caller closes once running calls have ended."""
        # A thread may unwrap between these lines, so the provider that is left must be a fallback first.
        self.previous, other.previous = other.previous, self.previous
        self._provider, other._provider = other._provider, self._provider
        self._key_names, other._key_names = other._key_names, self._key_names
        self.location, other.location = other.location, self.location

    def present(self) -> MeteredProvider:
        """The present provider without the previous one. Its calls are counted here."""
        alone = copy.copy(self)
        alone.previous = None
        return alone

    def use_for(self, node_id: int | None, *, runs_alone: bool) -> None:
        """Says which node calls the provider."""
        self.node_id, self.runs_alone = node_id, runs_alone

    def named(self, key: str) -> str:
        """The provider's name for a key that a topic or tenant names."""
        key = self._key_names.get(key, key)
        return key if self.node_id is None else key.replace("{node}", str(self.node_id))

    def _name_to_call(self, key: str) -> str:
        """Like `named`, but it may block.

        A single node of 0.7.0 passed {node} on as it stands. If the provider has a key of that very name, it
        stays in use: a key with the node's id may not exist, and a shredding must destroy the one that wraps.
        """
        literal = self._key_names.get(key, key)
        if self.runs_alone and "{node}" in literal:
            with suppress(KeyGone, KeyRefused):
                self._provider.current_id(literal)
                return literal
        return self.named(key)

    @property
    def name(self) -> str:
        return self._provider.name

    @property
    def keyring(self) -> KeyringFile | None:
        """The provider itself if it is a keyring file, for what only that has: a passphrase."""
        return self._provider if isinstance(self._provider, KeyringFile) else None

    def calls(self, operation: str, outcome: str) -> int:
        """How often an operation had an outcome since start; see OPERATIONS and OUTCOMES."""
        return self._calls[operation, outcome]

    def current_id(self, key: str) -> str:
        return self._counted_call("current_id", lambda: self._provider.current_id(self._name_to_call(key)))

    def wrap(self, key: str, plain: bytes, context: Mapping[str, str]) -> WrappedKey:
        """Wraps a key, and checks that it unwraps again. Every key that the broker stores passes here."""

        def checked() -> WrappedKey:
            present = self.present()
            wrapped = present._provider.wrap(present._name_to_call(key), plain, context)
            check_opens(present, wrapped, plain, context)
            return wrapped

        return self._counted_call("wrap", checked)

    def unwrap(self, wrapped: WrappedKey, context: Mapping[str, str]) -> bytes:
        """Unwraps with the present provider, or else with the previous one."""
        previous = self.previous
        if previous is None or wrapped.provider != previous.name:
            return self._unwrap(wrapped, context)
        if wrapped.provider != self.name:
            return previous.unwrap(wrapped, context)
        # Both are of one kind, and may even use the same ids, so only trying tells whose key this is.
        try:
            return self._unwrap(wrapped, context)
        except KeyProviderError as present_error:
            try:
                return previous.unwrap(wrapped, context)
            except KeyGone, KeyMismatch:
                raise present_error from None
            except KeyRefused:
                if isinstance(present_error, ProviderUnavailable):
                    raise present_error from None
                raise

    def _unwrap(self, wrapped: WrappedKey, context: Mapping[str, str]) -> bytes:
        return self._counted_call("unwrap", lambda: self._provider.unwrap(wrapped, context))

    def opens(self, wrapped: WrappedKey, plain: bytes, context: Mapping[str, str]) -> bool:
        """Whether the present provider unwraps `wrapped` to `plain`. Raises ProviderUnavailable.

        Equal ids prove nothing: a key that was deleted and made again has the old one's name and versions.
        """
        if wrapped.provider != self.name:
            return False
        try:
            return hmac.compare_digest(self._unwrap(wrapped, context), plain)
        except KeyGone, KeyMismatch, KeyRefused:
            return False

    def rotate(self, key: str) -> str:
        self._require_changes_allowed()
        return self._counted_call("rotate", lambda: self._provider.rotate(self._name_to_call(key)))

    def destroy(self, key_id: str) -> Destruction:
        self._require_changes_allowed()
        return self._counted_call("destroy", lambda: self._provider.destroy(key_id))

    @property
    def replicates_keys(self) -> bool:
        return isinstance(self._provider, ReplicatedKeys)

    def check_destroyable(self, key_id: str) -> None:
        provider = self._provider
        if isinstance(provider, ReplicatedKeys):
            self._counted_call("state", lambda: provider.check_destroyable(key_id))

    def _require_changes_allowed(self) -> None:
        if self.refusal:
            raise KeyRefused(self.refusal)

    def state(self, key_id: str) -> KekState:
        return self._counted_call("state", lambda: self._provider.state(key_id))

    def describe(self, key: str) -> list[KekInfo]:
        return self._counted_call("describe", lambda: self._provider.describe(self._name_to_call(key)))

    def login_end(self) -> LoginEnd | None:
        provider = self._provider
        return self._counted_call("state", provider.login_end) if isinstance(provider, EndingLogin) else None

    @property
    def delays_deletions(self) -> bool:
        return isinstance(self._provider, DelayedDeletion)

    def deletion_ms(self, key_id: str) -> int | None:
        provider = self._provider
        if not isinstance(provider, DelayedDeletion):
            return None
        return self._counted_call("state", lambda: provider.deletion_ms(key_id))

    def log_out(self) -> None:
        """Ends the logins of providers that keep them at a server. It never raises."""
        if (log_out := getattr(self._provider, "log_out", None)) is not None:
            log_out()
        if self.previous is not None:
            self.previous.log_out()

    def close(self) -> None:
        self._provider.close()
        if self.previous is not None:
            self.previous.close()

    def _counted_call[T](self, operation: str, call: Callable[[], T]) -> T:
        outcome = "failed"
        try:
            result = call()
            outcome = "ok"
            return result
        except KeyProviderError as error:
            outcome = next((name for kind, name in _OUTCOME_OF if isinstance(error, kind)), "failed")
            raise
        except AttributeError:
            # An installed provider may implement only `KeyProvider`.
            if not hasattr(self._provider, operation):
                raise KeyRefused(f"the key provider {self.name} cannot {operation}") from None
            raise ProviderUnavailable(f"the key provider {self.name} failed: AttributeError") from None
        except Exception as error:  # noqa: BLE001 - whatever a provider raises is that provider's failure
            kind = type(error).__name__
            raise ProviderUnavailable(f"the key provider {self.name} failed: {kind}") from None
        finally:
            with self._lock:
                self._calls[operation, outcome] += 1
