"""A sample value of a JSON Schema. It guesses values until the validator accepts one."""

from __future__ import annotations

import json
import math
from collections.abc import Iterator, Sequence
from contextlib import suppress
from fractions import Fraction
from itertools import islice
from typing import Any, Final

from rivven.schemas.json.documents import SchemaDocuments, Subschema
from rivven.schemas.json.sample_texts import text_for_pattern
from rivven.schemas.json.validation import PayloadValidator, violated_keywords
from rivven.schemas.sampling import SAMPLE_TIME, SAMPLE_UUID, NoSample, SampleBudget

_Parts = list[dict[str, Any]]
"""The subschemas that all apply to one value."""

_BRANCHES_TRIED: Final = 4
_KEYWORDS: Final = {
    "object": ("properties", "required", "additionalProperties", "minProperties", "maxProperties"),
    "array": ("items", "prefixItems", "contains", "minItems", "maxItems", "uniqueItems"),
    "number": ("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"),
    "string": ("minLength", "maxLength", "pattern", "format"),
}
_WITHOUT_SUBSCHEMAS: Final = {"type", "enum", "const", "required", *_KEYWORDS["number"], *_KEYWORDS["string"]}
_FORMATS: Final = {
    "date-time": SAMPLE_TIME,
    "date": SAMPLE_TIME[:10],
    "time": SAMPLE_TIME[11:],
    "duration": "PT1S",
    "uuid": SAMPLE_UUID,
    "ipv4": "192.0.2.1",
    "ipv6": "2001:db8::1",
    "json-pointer": "/name",
    "relative-json-pointer": "0",
    **dict.fromkeys(("email", "idn-email"), "ada@example.com"),
    **dict.fromkeys(("hostname", "idn-hostname"), "example.com"),
    **dict.fromkeys(("uri", "iri", "uri-reference", "iri-reference"), "https://example.com/"),
}


def sample_of(validator: PayloadValidator) -> Any:
    for branch in range(_BRANCHES_TRIED):
        for generous in (True, False):
            guesser = _ValueGuesser(validator.documents, branch, generous)
            for value in islice(guesser.values([validator.documents.root], "text", ()), 10):
                if validator.find_violation(json.dumps(value).encode()) is None:
                    return value
    raise NoSample("no generated value meets all the schema's conditions; add `examples` to it")


def _keyword_values(parts: _Parts, keyword: str, *kinds: type) -> list[Any]:
    """Returns the values that a keyword has in these subschemas. If `kinds` are given, values of other types
    are skipped, because a draft that does not know a keyword allows any value for it.
    """
    return [
        each[keyword] for each in parts if keyword in each and (not kinds or type(each[keyword]) in kinds)
    ]


class _ValueGuesser:
    """Generates values that may satisfy a JSON Schema. `branch` is the index of the alternative that is tried
    first. If `generous`, the values include optional parts.
    """

    def __init__(self, documents: SchemaDocuments, branch: int, generous: bool) -> None:
        self._documents, self._branch, self._generous = documents, branch, generous
        self._budget = SampleBudget()

    def values(self, schemas: Sequence[Subschema], name: str, within: tuple[set[int], ...]) -> Iterator[Any]:
        for parts in self._combinations(list(schemas), []):
            for value in self._guesses(parts, name, within):
                self._budget.spend()
                if all(self._meets_own_keywords(each, value) for each in parts):
                    yield value

    def _meets_own_keywords(self, schema: dict[str, Any], value: Any) -> bool:
        own = {keyword: schema[keyword] for keyword in _WITHOUT_SUBSCHEMAS & schema.keys()}
        if isinstance(negated := schema.get("not"), dict) and negated.keys() <= _WITHOUT_SUBSCHEMAS:
            own["not"] = negated
        return not violated_keywords(own, self._documents.draft_of(schema), value)

    def _combinations(self, waiting: list[Any], parts: _Parts) -> Iterator[_Parts]:
        """Yields the subschemas of each choice of alternatives. A list in `waiting` holds alternatives."""
        while waiting:
            self._budget.spend()
            if (schema := waiting.pop()) is False:
                return
            if isinstance(schema, list):
                schema = sorted(
                    schema, key=lambda each: isinstance(each, dict) and each.get("type") == "null"
                )
                for branch in schema[self._branch :] + schema[: self._branch]:
                    yield from self._combinations([*waiting, branch], list(parts))
                return
            if isinstance(schema, dict):
                parts.append(schema)
                waiting += [*self._documents.targets(schema), *schema.get("allOf", ())]
                waiting += [schema[keyword] for keyword in ("anyOf", "oneOf") if keyword in schema]
                if "if" in schema:
                    waiting.append([(schema["if"], schema.get("then")), schema.get("else")])
            elif isinstance(schema, tuple):
                waiting += schema
        yield parts

    def _guesses(self, parts: _Parts, name: str, within: tuple[set[int], ...]) -> Iterator[Any]:
        """Yields sample values that may satisfy all the schemas in `parts`. Values that the schemas list
        themselves (`const`, `examples`, `enum`) come first.
        """
        yield from _keyword_values(parts, "const")
        for listed in (*_keyword_values(parts, "examples", list), *_keyword_values(parts, "enum", list)):
            yield from listed
        kinds = [
            *_keyword_values(parts, "type", str),
            *(kind for each in _keyword_values(parts, "type", list) for kind in each),
        ]
        implied = [
            kind for kind, words in _KEYWORDS.items() if any(_keyword_values(parts, word) for word in words)
        ]
        own = {id(each) for each in parts if not each.keys().isdisjoint(("properties", "items"))}
        # Null is tried last, because it makes the least helpful sample.
        for kind in sorted(dict.fromkeys(kinds or implied or ["string"]), key=lambda each: each == "null"):
            if kind == "string":
                yield from self._guess_strings(parts, name)
            elif kind in ("integer", "number"):
                yield from _guess_numbers(parts)
            elif kind not in ("object", "array"):
                yield from (True, False, None)
            elif not own or own not in within:
                # `within` has the schemas of the enclosing values. Entering one again would never end.
                with suppress(NoSample):
                    yield (self._guess_object if kind == "object" else self._guess_array)(
                        parts, (*within, own)
                    )
        yield from _keyword_values(parts, "default")

    def _guess_strings(self, parts: _Parts, name: str) -> Iterator[str]:
        least, most = (
            max(_keyword_values(parts, "minLength", int), default=0),
            min(_keyword_values(parts, "maxLength", int), default=None),
        )
        self._budget.spend(least // 16)
        yield from (_FORMATS[each] for each in _keyword_values(parts, "format", str) if each in _FORMATS)
        yield name.ljust(least, "x")[:most]
        for pattern in _keyword_values(parts, "pattern", str):
            for repeats in (1, 0, *range(2, 9), least // 2, least - 1, least):
                yield text_for_pattern(pattern, repeats, self._budget).ljust(least, "x")
        yield from (f"Text-{number}!".ljust(least, "x")[:most] for number in range(10, 30))

    def _guess_object(self, parts: _Parts, within: tuple[set[int], ...]) -> dict[str, Any]:
        """Build an object for the schemas in `parts`. Raises NoSample if a required member gets no value."""
        required = dict.fromkeys(name for each in _keyword_values(parts, "required", list) for name in each)
        declared = dict.fromkeys(name for each in _keyword_values(parts, "properties", dict) for name in each)
        least, members = max(_keyword_values(parts, "minProperties", int), default=0), dict[str, Any]()
        self._budget.spend(least)
        patterns = [pattern for each in _keyword_values(parts, "patternProperties", dict) for pattern in each]
        # Extra names, in case the declared ones are too few for minProperties.
        further = [text_for_pattern(each, n + 1, self._budget) for each in patterns for n in range(least)]
        further += islice(self.values(_keyword_values(parts, "propertyNames"), "key", within), least)
        for name in declared | required | dict.fromkeys(map(str, further)):
            optional = name in declared and self._generous and self._budget.allows_optional(len(within))
            if name in required or optional or len(members) < least:
                schemas = [inner for each in parts for inner in _property_schemas(each, name)]
                for value in islice(self.values(schemas, name, within), 1):
                    members[name] = value
                if name in required and name not in members:
                    raise NoSample
        return members

    def _guess_array(self, parts: _Parts, within: tuple[set[int], ...]) -> list[Any]:
        leading, contained = (
            _keyword_values(parts, "prefixItems", list) + _keyword_values(parts, "items", list),
            _keyword_values(parts, "contains"),
        )
        rest = _keyword_values(parts, "items", dict, bool) or _keyword_values(parts, "additionalItems")
        least = wanted = max(
            [
                int(bool(contained)),
                *_keyword_values(parts, "minItems", int),
                *_keyword_values(parts, "minContains", int),
            ]
        )
        if self._generous and self._budget.allows_optional(len(within)):
            wanted = min([max(least, 1, *map(len, leading)), *_keyword_values(parts, "maxItems", int)])
        unique, items = any(_keyword_values(parts, "uniqueItems")), list[Any]()
        for at in range(wanted):
            schemas = [each[at] for each in leading if at < len(each)] or [*rest, *contained]
            fresh = (each for each in self.values(schemas, "item", within) if not (unique and each in items))
            if not (found := list(islice(fresh, 1))):
                break
            items += found
        if len(items) < least:
            raise NoSample
        return items


def _property_schemas(schema: dict[str, Any], name: str) -> list[Subschema]:
    by_pattern, declared = schema.get("patternProperties", {}), schema.get("properties", {})
    found = [inner for each, inner in by_pattern.items() if not violated_keywords({"pattern": each}, 7, name)]
    found += [declared[name]] if name in declared else []
    return found or [schema.get("additionalProperties", True)]


def _guess_numbers(parts: _Parts) -> Iterator[int | float]:
    def exact_values(*keywords: str) -> list[Fraction]:
        return [
            Fraction(str(each))
            for keyword in keywords
            for each in _keyword_values(parts, keyword, int, float)
        ]

    lows, highs = exact_values("minimum", "exclusiveMinimum"), exact_values("maximum", "exclusiveMaximum")
    step = math.prod(exact_values("multipleOf"), start=Fraction(1)) or Fraction(1)
    guesses = [Fraction(1), *((math.ceil(max(lows, default=step) / step) + n) * step for n in range(20))]
    guesses += [(high // step - n) * step for high in highs for n in range(20)]
    guesses += [(max(lows) + min(highs)) / 2] if lows and highs else []
    return (int(each) if each.denominator == 1 else float(each) for each in guesses)
