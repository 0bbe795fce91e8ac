"""Refuses to write under a schema whose rule set demands encryption."""

from __future__ import annotations

from collections.abc import Iterator

from rivven_client.admin.calls import Item
from rivven_client.failures import ClientFailed, FailureKind, Refused
from rivven_client.formats.registry import RegistryApi, context_of
from rivven_shared.encryption_rules import find_refusal


def check_latest_version(registry: RegistryApi, subject: str) -> None:
    """Raises Refused if the subject's latest version demands encryption.

    A rule that is added later makes a new version, while a writer's schema still matches the earlier one.
    """
    try:
        latest = registry.version(subject)
    except ClientFailed as failure:
        # The subject is new, or the writer has its schema from another one.
        if failure.kind in (FailureKind.NOT_FOUND, FailureKind.DENIED):
            return
        raise
    check_schema(registry, subject, latest)


def check_schema(registry: RegistryApi, subject: str, schema: Item) -> None:
    """Raises Refused if this schema, as the registry has described it, demands encryption."""

    def read_texts() -> Iterator[str]:
        yield schema["schema"]
        if schema.get("references"):
            yield from (text for _, text in registry.referenced(schema, context_of(subject)))

    if reason := find_refusal(schema.get("ruleSet") or {}, schema.get("metadata") or {}, read_texts):
        raise Refused(reason, FailureKind.INVALID)
