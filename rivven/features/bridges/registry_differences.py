"""Lists what the source's registry has changed and no bridge copies: deletions and settings. No I/O.

A bridge only adds to a registry, because mirrored records may still need a deleted schema, and the settings
here may serve other subjects.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from typing import Any, Final

from rivven.cluster.metadata.registry.index import GLOBAL_SCOPE, SubjectIndex
from rivven.cluster.metadata.registry.records import SubjectSettings, SubjectVersion, split_subject
from rivven.features.bridges.losses import Cause, Loss
from rivven.features.bridges.promotion import abbreviate_list
from rivven.features.bridges.serving.schemas import SchemaListing

_WHOLE_REGISTRY: Final = "the registry"
_VALUE_CHARACTERS: Final = 64


def list_registry_differences(
    listing: SchemaListing,
    registry: SubjectIndex,
    live: Collection[SubjectVersion],
    source: str,
    is_selected: Callable[[str], bool],
) -> Iterator[Loss]:
    """Yields the differences between the source's `listing` and this cluster's `registry`.

    `live` are the versions that were live here before the source was asked. `source` is the name under which
    its ids are confirmed. `is_selected` tells whether a subject belongs to no topic, or to one of the bridge.
    """
    if listing.settings is None:
        if any(is_selected(each.subject) for each in live):
            yield Loss(Cause.REGISTRY_UNCHECKED)
        return
    offered = {
        subject.name: {each.version for each in subject.versions}.difference(subject.deleted)
        for subject in listing.subjects
    }

    def is_withdrawn(version: SubjectVersion) -> bool:
        if version.subject in offered:
            return version.version not in offered[version.subject]
        is_copy = registry.is_confirmed((split_subject(version.subject)[0], version.id), source)
        # A version that has come as a reference need not be offered by itself.
        return is_copy and is_selected(version.subject) and not registry.referrers(version)

    withdrawn: dict[str, list[str]] = {}
    for version in filter(is_withdrawn, live):
        withdrawn.setdefault(version.subject, []).append(f"version {version.version}")
    for subject, versions in withdrawn.items():
        yield Loss(Cause.SCHEMAS_WITHDRAWN, subject, abbreviate_list(versions, 3))

    # A scope without settings of its own on either side only inherits a difference that is listed already.
    scopes = {"", *(each.scope for each in listing.settings), *(offered.keys() & registry.settings.keys())}
    contexts = {split_subject(subject)[0] for subject in offered}
    scopes.update(f":{each}:" for each in contexts if f":{each}:" in registry.settings)
    needed = [each for each in scopes - {GLOBAL_SCOPE} if each in registry.subjects or is_selected(each)]
    yield from _compare_settings(needed, listing.settings, registry)


def _compare_settings(
    scopes: Collection[str], settings: Collection[SubjectSettings], registry: SubjectIndex
) -> Iterator[Loss]:
    source = SubjectIndex()
    for each in settings:
        source.apply(each, 0)
    for scope in scopes:
        theirs, ours = _effective_settings(source, scope), _effective_settings(registry, scope)
        differing = [
            f"{key[:_VALUE_CHARACTERS]}={str(theirs.get(key, 'unset'))[:_VALUE_CHARACTERS]}"
            for key in theirs.keys() | ours.keys()
            if theirs.get(key) != ours.get(key)
        ]
        if differing:
            yield Loss(
                Cause.REGISTRY_SETTINGS_NOT_COPIED, scope or _WHOLE_REGISTRY, abbreviate_list(differing)
            )


def _effective_settings(registry: SubjectIndex, scope: str) -> dict[str, Any]:
    return {**registry.config(scope), "mode": registry.mode(scope)}
