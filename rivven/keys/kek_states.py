"""Finds the state of each KEK by asking the provider, and by unwrapping a key that it has wrapped.

A provider's list is not enough: a key that was deleted and made again has the same id as the lost one, and is
listed as enabled. Besides the providers' own states (`KekState`), a KEK can therefore be:

| state    | meaning                                                                       |
|----------|-------------------------------------------------------------------------------|
| missing  | the provider does not have it, or has another key under its id                |
| previous | only the provider under `storage.encryption.previous` opens what it has wrapped |
| unknown  | the provider does not tell this broker                                        |

Each KEK in use costs one call, and the metadata key another.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Final

from rivven.keys.bootstrap import MetadataKey
from rivven.keys.inventory import ENABLED, MISSING, PREVIOUS, UNKNOWN
from rivven.keys.metered_provider import MeteredProvider
from rivven.keys.topic_keys import TopicKeys
from rivven_keys.provider import KeyGone, KeyMismatch, KeyProviderError, KeyRefused, WrappedKey

_WORST_FIRST: Final = (MISSING, UNKNOWN, PREVIOUS, ENABLED)


async def states_by_unwrapping(
    provider: MeteredProvider, topic_keys: TopicKeys, metadata_key: MetadataKey
) -> dict[str, str]:
    """Unwraps one key under each KEK in use, and returns the KEKs' states by id.

    Raises ProviderUnavailable if the present provider does not answer.
    """
    context = metadata_key.context
    metadata = metadata_key.wrapped
    of_metadata = await asyncio.to_thread(_state_by_unwrap, provider, metadata, context.metadata())
    states: dict[str, str] = {}
    for stored in topic_keys.least_recently_opened():
        kek = stored.wrapped.key_id
        if kek in states:
            continue
        states[kek] = await asyncio.to_thread(
            _state_by_unwrap, provider, stored.wrapped, context.topic(stored.topic_id)
        )
        if states[kek] == ENABLED:
            topic_keys.note_opened(stored.topic_id)
    states[metadata.key_id] = min(of_metadata, states.get(metadata.key_id, ENABLED), key=_WORST_FIRST.index)
    return states


def _state_by_unwrap(provider: MeteredProvider, wrapped: WrappedKey, context: Mapping[str, str]) -> str:
    state = _state_at(provider.present(), wrapped, context)
    previous = provider.previous
    if state == ENABLED or previous is None:
        return state
    try:
        at_previous = _state_at(previous, wrapped, context)
    except KeyProviderError:  # An outage of the provider that is being left must not hide the other.
        return UNKNOWN
    return {ENABLED: PREVIOUS, MISSING: state}.get(at_previous, UNKNOWN)


def _state_at(provider: MeteredProvider, wrapped: WrappedKey, context: Mapping[str, str]) -> str:
    if wrapped.provider != provider.name:
        return MISSING
    try:
        provider.unwrap(wrapped, context)
    except KeyGone, KeyMismatch:
        return MISSING
    except KeyRefused:
        return UNKNOWN
    return ENABLED


def reported_state(provider: MeteredProvider, kek_id: str) -> str:
    """The state that the provider reports for a KEK. It blocks."""
    try:
        return provider.state(kek_id)
    except KeyGone:
        return MISSING
    except KeyProviderError:  # Also "not known everywhere yet", for a key that is not found.
        return UNKNOWN


def combined_state(reported: str, tried: str) -> str:
    """The state of a KEK in use. The provider's word counts if it explains why a key does not open."""
    if tried in (ENABLED, PREVIOUS) or reported in (ENABLED, UNKNOWN):
        return tried
    return reported
