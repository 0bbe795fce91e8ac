"""Decides whether a schema's rule set demands encryption. Pure.

Confluent's serializers run the rules `ENCRYPT` and `ENCRYPT_PAYLOAD`. The client, the command and the console
do not, so they would write in clear what the schema's owner wants encrypted.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

_FIELDS, _PAYLOAD = "ENCRYPT", "ENCRYPT_PAYLOAD"
_MODES_WITHOUT_WRITING = ("READ", "UPGRADE", "DOWNGRADE", "UPDOWN")

Json = Mapping[str, Any]


def find_refusal(rule_set: Json, metadata: Json, read_texts: Callable[[], Iterable[str]]) -> str:
    """Returns why a writer that cannot encrypt must not use a schema, or "".

    `read_texts` returns the texts of the schema and of its references.
    """
    for rule in _encryption_rules(rule_set):
        if rule["type"] == _PAYLOAD or _may_select_a_field(rule, metadata, read_texts):
            return (
                f"the schema's rule {rule.get('name')} demands encryption ({rule['type']}), which Rivven "
                "does not apply: write with a serializer that runs the rule, such as Confluent's"
            )
    return ""


def _encryption_rules(rule_set: Json) -> Iterator[Json]:
    """Yields the rules that encrypt when a record is written."""
    if rule_set.get("enableAt") == "NONE":
        return
    for rule in (*(rule_set.get("domainRules") or ()), *(rule_set.get("encodingRules") or ())):
        is_active = rule.get("disabled") is not True and rule.get("mode") not in _MODES_WITHOUT_WRITING
        if is_active and rule.get("type") in (_FIELDS, _PAYLOAD):
            yield rule


def _may_select_a_field(rule: Json, metadata: Json, read_texts: Callable[[], Iterable[str]]) -> bool:
    """Whether the rule has no tags, and so takes all fields, or one of its tags occurs in the schema.

    A registry's default rule is in every schema, also in those without such a field. Searching the texts errs
    only towards a refusal.
    """
    if not (tags := rule.get("tags")):
        return True
    texts = [json.dumps(metadata.get("tags")), *read_texts()]
    spellings = [spelling for tag in tags for spelling in (tag, json.dumps(tag)[1:-1])]
    return any(spelling in text for spelling in spellings for text in texts)
