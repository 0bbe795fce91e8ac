"""Applies a source's `MaskField` transforms, using the broker's engine for data rules.

The engine decides which columns are masked and what replaces their text. Values are masked before they are
encoded, because a pattern such as `{last4}` means nothing in the base64 of a number.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any

import orjson

from rivven.rules.field_selection import Selection, Selector, Spot
from rivven.rules.masks import PLAIN_MASK, TOKEN_MASK, Growth, Tokenizer
from rivven.rules.pattern_search import Inspector, Watches
from rivven.rules.rule import DataRule, MaskField
from rivven.rules.rule_parser import RuleFault, parse_rules, unused_mask_patterns
from rivven.rules.walk_json import JsonTexts, JsonWalker
from rivven.rules.walker import NotUnderstood
from rivven_connect.postgres.values import Convert, ValueForm, array
from rivven_keys.secret_reference import SecretReference

_TOKEN_KEY = "token_key"  # noqa: S105
_KEY_BYTES_MIN = 32


class Unwritable(Exception):
    """A table or change cannot be converted to records. The message is one line, and quotes no value."""


class Masking:
    """The masks of one source. Not thread-safe. Creating it raises ValueError for invalid transforms."""

    def __init__(self, transforms: Sequence[Mapping[str, Any]]) -> None:
        masks = [_mask(f"transforms.{index}", each) for index, each in enumerate(transforms)]
        self._fields = dict.fromkeys(field for mask in masks for field in mask.fields)
        self._token_key = _token_key(transforms)
        patterns = [pattern for mask in masks for pattern in mask.mask_patterns.values()]
        if not self._token_key and any(TOKEN_MASK in pattern for pattern in patterns):
            raise ValueError(f"transforms: the mask {TOKEN_MASK} needs a {_TOKEN_KEY}")
        self._values = _Masks(masks, self._token_key)
        self._keys = _Masks([mask for mask in masks if mask.key != "clear"], self._token_key)

    def unknown_fields(self, columns: Iterable[str], *, as_paths: bool = True) -> list[str]:
        """Returns the masked fields that match no column. A JSON pointer matches by its first step. With
        `as_paths`, a column with dots in its name is also a path.
        """
        names = set(columns)
        selection = Selection([Selector("", MaskField(fields=tuple(self._fields)), {}, {})])
        for name in names:
            if as_paths and ("." in name or name.endswith("]")):
                selection.root.field((name,), ())
        reached = {field for _, _, field in selection.reached}
        steps = {"*", *map(_escape_pointer_step, names)}
        return [
            field
            for field in self._fields
            if field not in reached
            and not (field.split("/")[1] in steps if field.startswith("/") else field in names)
        ]

    def value_converter(self, table: str, column: str, form: ValueForm) -> Convert:
        """Returns the function that converts and masks a column's values in `before` and `after`."""
        spot = self._values.rules_at_column(column)
        for field in self._fields:
            if (
                not spot.mask
                and field.startswith(f"{pointer_to(column)}/")
                and not _pointer_can_match(form, field.split("/")[2:])
            ):
                raise Unwritable(
                    f"MaskField cannot reach {field} in a column of this type in {table}: mask it whole"
                )
        return self._values.converter(spot, form)

    def key_converter(self, table: str, column: str, form: ValueForm) -> Convert:
        """Returns the function that converts and masks a key column's values.

        A masked value becomes a distinct token, because with equal keys compaction would merge different
        rows.
        """
        spot = self._keys.rules_at_column(column)
        masked = self._keys.converter(spot, form)
        if masked is form.convert:
            return masked
        refusal = f"{column} is in the key of {table}, where a mask is a token: give MaskField a {_TOKEN_KEY}"
        if spot.mask and not self._token_key:
            raise Unwritable(refusal)
        tokens = spot.mask.tokens if spot.mask else self._keys.tokens

        def token(text: str) -> Any:
            if not spot.mask and (clear := form.convert(text)) == masked(text):
                return clear
            if not self._token_key:
                raise Unwritable(refusal)
            return tokens.of(text.encode()).decode()

        return token

    def key_tokens(self, column: str, form: ValueForm) -> list[object]:
        """Returns all that decides which values of a key column become which tokens. Empty if none does.

        The secret and the domain are represented by the token of a constant, which gives neither away.
        """
        spot = self._keys.rules_at_column(column)
        if not self._token_key or self._keys.converter(spot, form) is form.convert:
            return []
        if spot.mask:
            return [spot.mask.tokens.of(b"fingerprint")]
        return [self._keys.tokens.of(b"fingerprint"), *self._keys.selections]


class _Masks:
    def __init__(self, masks: list[MaskField], token_key: bytes) -> None:
        self.tokens = Tokenizer(token_key, "\0".join(sorted({mask.token_domain for mask in masks})))
        self._any = bool(masks)
        self.selections = [(sorted(mask.fields), sorted(mask.except_ or ()), mask.patterns) for mask in masks]
        self._growth = growth = Growth()
        self._root = Selection([Selector("", mask, {}, {}) for mask in masks], token_key, growth).root
        watches = Watches([DataRule("", (), mask) for mask in masks], token_key, growth)
        self._inspector = Inspector(watches, Watches([], b"", growth), keys=False) if watches.all else None
        self._selects = any(mask.fields for mask in masks)
        self._texts = JsonTexts(growth, self._selects, self._inspector)

    def rules_at_column(self, column: str) -> Spot:
        return self._root.field((column,), ())

    def converter(self, spot: Spot, form: ValueForm) -> Convert:
        """Returns the masking converter for a column, or `form.convert` itself if no mask can apply."""
        mask, inspector = spot.mask, self._inspector
        if form.item is not None:
            item = self.converter(spot.item(), form.item)
            return form.convert if item is form.item.convert else partial(array, item, form.delimiter)
        if form.content == "document" and self._any:
            return partial(self._mask_document, spot, form)
        if form.content == "text" and mask:
            return partial(self._mask_text, mask.text)
        if form.content == "text" and (inspector or self._selects):
            return partial(
                self._mask_text, lambda text: self._texts.replacement(text, spot, inspector, 0, "")
            )
        if mask:
            return lambda _: form.zero
        if form.content == "number" and inspector:
            return lambda text: form.zero if inspector.number(text.encode(), "") else form.convert(text)
        return form.convert

    def _mask_text(self, replace: Callable[[bytes], bytes | None], text: str) -> str:
        self._growth.added = 0
        try:
            masked = replace(text.encode())
        except NotUnderstood:
            return PLAIN_MASK
        return text if masked is None else masked.decode(errors="replace")

    def _mask_document(self, spot: Spot, form: ValueForm, text: str) -> str:
        """Masks the selected fields of a JSON value. A document that cannot be parsed is masked whole."""
        if spot.mask:  # Member names can be sensitive too, so mask the document as one text.
            return orjson.dumps(self._mask_text(spot.mask.text, text)).decode()
        document = form.convert(text).encode()
        lone = not document.lstrip().startswith((b"{", b"["))
        data = b"[%b]" % document if lone else document
        self._growth.added = 0
        try:
            walked = JsonWalker(spot, self._texts).walk(data, 0, len(data), (), self._inspector) or data
        except NotUnderstood:
            return f'"{PLAIN_MASK}"'
        return (walked[1:-1] if lone else walked).decode(errors="replace")


def pointer_to(column: str) -> str:
    """Returns the JSON pointer that selects this column only, and no same-named member of a document."""
    return f"/{_escape_pointer_step(column)}"


def _escape_pointer_step(column: str) -> str:
    return column.replace("~", "~0").replace("/", "~1")


def _pointer_can_match(form: ValueForm, steps: list[str]) -> bool:
    """Whether the JSON pointer with these `steps` can select something inside a column of this type.

    False for text, which may not be JSON.
    """
    if steps and form.item is not None:
        return (steps[0] == "*" or steps[0].isdigit()) and _pointer_can_match(form.item, steps[1:])
    return not steps or form.content == "document"


def _mask(where: str, transform: Mapping[str, Any]) -> MaskField:
    config = transform.get("config")
    if set(transform) != {"type", "config"} or not isinstance(config, Mapping):
        raise ValueError(f"{where}: a transform must have exactly a type and a config, which is a mapping")
    if transform["type"] != "MaskField":
        raise ValueError(f"{where}.type: a source supports only the transform MaskField")
    for key in config.keys() & {"when", "tags", "subjects", "headers"}:
        raise ValueError(f"{where}.config.{key}: this key is for the broker's rules, not for a source")
    config = {key: value for key, value in config.items() if key != _TOKEN_KEY}
    try:
        (rule,) = parse_rules([{"name": "mask", "topics": ["*"], "type": "MaskField", "config": config}])
        Watches([rule], b"", Growth())
    except RuleFault as fault:
        raise ValueError(f"{where}{fault.where.removeprefix('rules.0')}: {fault.reason}") from None
    except ValueError as error:
        raise ValueError(f"{where}.config.patterns: {error}") from None
    assert isinstance(rule.config, MaskField)
    for name in unused_mask_patterns(rule.config):
        raise ValueError(
            f"{where}.config.mask_patterns: {name} is not among the fields, so it would stay clear"
        )
    return rule.config


def token_keys(transforms: Sequence[Mapping[str, Any]]) -> list[SecretReference]:
    """Returns a list of the source's `token_key`, if it has one. Raises ValueError if it has several."""
    written = {str(each["config"][_TOKEN_KEY]) for each in transforms if _TOKEN_KEY in each["config"]}
    if len(written) > 1:
        raise ValueError(
            "a source can have only one key for tokens; set token_domain to get different tokens for "
            "different fields"
        )
    return [SecretReference(each) for each in written]


def _token_key(transforms: Sequence[Mapping[str, Any]]) -> bytes:
    try:
        key = "".join(each.reveal() for each in token_keys(transforms)).encode()
        if 0 < len(key) < _KEY_BYTES_MIN:
            raise ValueError(f"the key must have at least {_KEY_BYTES_MIN} random characters")
    except ValueError as error:
        raise ValueError(f"transforms: {_TOKEN_KEY}: {error}") from None
    return key
