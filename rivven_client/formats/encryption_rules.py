"""Refuses to write under a schema whose rule set demands encryption.

Confluent's serializers run the rules `ENCRYPT` and `ENCRYPT_PAYLOAD`. This client and the command do not, so
they would write in clear what the schema's owner wants encrypted.
"""

from __future__ import annotations

import json
from collections.abc import Iterator

from rivven_client.admin.calls import Item
from rivven_client.failures import ClientFailed, FailureKind, Refused
from rivven_client.formats.registry import RegistryApi, context_of

_FIELDS, _PAYLOAD = "ENCRYPT", "ENCRYPT_PAYLOAD"
_MODES_WITHOUT_WRITING = ("READ", "UPGRADE", "DOWNGRADE", "UPDOWN")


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
    for rule in _encryption_rules(schema.get("ruleSet") or {}):
        if rule["type"] == _PAYLOAD or _may_select_a_field(rule, registry, subject, schema):
            raise Refused(
                f"the schema's rule {rule.get('name')} demands encryption ({rule['type']}), which Rivven "
                "does not apply: write with a serializer that runs the rule, such as Confluent's",
                FailureKind.INVALID,
            )


def _encryption_rules(rule_set: Item) -> Iterator[Item]:
    """Yields the rules that encrypt when a record is written."""
    if rule_set.get("enableAt") == "NONE":
        return
    for rule in (*(rule_set.get("domainRules") or ()), *(rule_set.get("encodingRules") or ())):
        is_active = rule.get("disabled") is not True and rule.get("mode") not in _MODES_WITHOUT_WRITING
        if is_active and rule.get("type") in (_FIELDS, _PAYLOAD):
            yield rule


def _may_select_a_field(rule: Item, registry: RegistryApi, subject: str, schema: Item) -> bool:
    """Whether the rule has no tags, and so takes all fields, or one of its tags occurs in the schema.

    A registry's default rule is in every schema, also in those without such a field. Searching the texts errs
    only towards a refusal.
    """
    if not (tags := rule.get("tags")):
        return True
    texts = [schema["schema"], json.dumps((schema.get("metadata") or {}).get("tags"))]
    if schema.get("references"):
        texts += (text for _, text in registry.referenced(schema, context_of(subject)))
    spellings = [spelling for tag in tags for spelling in (tag, json.dumps(tag)[1:-1])]
    return any(spelling in text for spelling in spellings for text in texts)
