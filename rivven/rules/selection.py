"""Which fields the rules select, as an automaton that a walker follows down into a value.

A `Spot` stands for all places in a value that the rules cannot tell apart. Spots are made when they are first
reached and then kept, so a walker may remember what it has worked out for a node of its schema and a spot.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from rivven.rules.masks import PLAIN_MASK, TOKEN_MASK, Growth, Mask, Tokenizer
from rivven.rules.rule import MaskField
from rivven.rules.walker import NotUnderstood

if TYPE_CHECKING:
    from mypy_extensions import i64

STEPS_KEPT_MAX: Final = 50_000
"""Steps from spot to spot that a selection remembers. Pointers with `*` can combine in very many ways."""

_SELECTS: Final = 0
_EXCEPTS: Final = 1
_NAMES_A_PATTERN: Final = 2


class Selector(NamedTuple):
    """One mask rule, with the fields that its tags select."""

    rule: str
    config: MaskField
    tagged_fields: dict[str, str]
    """A tag for each name or pointer."""
    tagged_identities: dict[str, str]


class _Effect(NamedTuple):
    """What reaching a field means for one rule."""

    selector: int
    kind: int
    pattern: str | None


class _Cover(NamedTuple):
    """What one rule says about a spot."""

    selected: bool
    rest: bool
    """Whether it belongs to the rest that `except` leaves."""
    pattern: str


class _Step:
    """A node in the tree of all pointers."""

    def __init__(self) -> None:
        self.next: dict[bytes, _Step] = {}
        self.effects: list[_Effect] = []
        self.selecting: _Step | None = None


class Spot:
    def __init__(self, selection: Selection, covers: tuple[_Cover, ...], steps: frozenset[_Step]) -> None:
        self.mask: Mask | None = selection.mask_of(covers)
        """How a value here is replaced. In a container, ask the spots of its contents."""
        self.covers = covers
        self.steps = steps
        self._selection = selection
        self._pointed = {name for step in steps for name in step.next}
        self._bits: i64 = selection.name_bits
        for name in self._pointed:
            self._bits |= _name_bit(name, 0, len(name))
        self._members: dict[bytes, Spot] = {}
        self._other: Spot | None = None
        self._item: Spot | None = None

    def field(self, names: tuple[str, ...], identities: tuple[str, ...]) -> Spot:
        """The spot of a field that a schema declares, given its name and aliases. Keep the result."""
        return self._selection.below(self, [name.encode() for name in names], identities, False)

    def member(self, data: bytes, start: i64, end: i64) -> Spot:
        """The spot of the member of an object, or the entry of a map, whose name is `data[start:end]`."""
        if self._bits & _name_bit(data, start, end):
            name = data[start:end]
            known = self._members.get(name)
            if known is not None:
                return known
            if name in self._pointed or name in self._selection.by_name:
                self._selection.keep_step()
                known = self._members[name] = self._selection.below(self, [name], (), False)
                return known
        other = self._other
        if other is None:
            other = self._other = self._selection.below(self, [], (), False)
        return other

    def item(self) -> Spot:
        """The spot of every item of an array."""
        item = self._item
        if item is None:
            item = self._item = self._selection.below(self, [], (), True)
        return item

    def lone(self) -> Spot:
        """The spot of a whole value that is no container. Raises NotUnderstood where masks need fields."""
        return self._selection.lone()


def _name_bit(data: bytes, start: i64, end: i64) -> i64:
    """Most names of a record differ in this bit from all that the rules have, and need no look-up."""
    one: i64 = 1
    if start == end:
        return one
    first: i64 = data[start]
    last: i64 = data[end - 1]
    return one << ((first + 5 * last + 11 * (end - start)) % 61)


class Selection:
    """The mask rules of a plan, for its keys or for its values. In a key, every mask is a token."""

    def __init__(
        self,
        selectors: Sequence[Selector] = (),
        token_key: bytes = b"",
        growth: Growth | None = None,
        keys: bool = False,
        writing: bool = False,
        other_names: dict[str, list[bytes]] | None = None,
    ) -> None:
        """`other_names` has, by the identity of a field, what other versions of its subject call it."""
        self._other_names = other_names or {}
        self._selectors = selectors
        self._token_key = token_key
        self._growth = growth or Growth()
        self._keys = keys
        self._writing = writing
        self.by_name: dict[bytes, list[_Effect]] = {}
        self._by_identity: dict[str, list[_Effect]] = {}
        self._pointers = _Step()
        self._spots: dict[tuple[tuple[_Cover, ...], frozenset[_Step]], Spot] = {}
        self.steps_kept = 0
        for index, selector in enumerate(selectors):
            self._add_selector(index, selector)
        self.name_bits: i64 = 0
        for name in self.by_name:
            self.name_bits |= _name_bit(name, 0, len(name))
        covers = [_Cover(False, selector.config.except_ is not None, PLAIN_MASK) for selector in selectors]
        self.root = self._spot(tuple(covers), frozenset([self._pointers]))

    def _add_selector(self, index: int, selector: Selector) -> None:
        config = selector.config
        patterns = config.mask_patterns
        # A later pattern wins: that of a tag, then of a name, then of a pointer.
        for identity, tag in selector.tagged_identities.items():
            self._by_identity.setdefault(identity, []).append(_Effect(index, _SELECTS, patterns.get(tag)))
        for field, tag in selector.tagged_fields.items():
            self._add(field, _Effect(index, _SELECTS, patterns.get(tag)))
        for field in config.fields:
            self._add(field, _Effect(index, _SELECTS, None))
        for field in config.except_ or ():
            self._add(field, _Effect(index, _EXCEPTS, None))
        for field, pattern in patterns.items():
            self._add(field, _Effect(index, _NAMES_A_PATTERN, pattern))

    def _add(self, field: str, effect: _Effect) -> None:
        if not field.startswith("/"):
            self.by_name.setdefault(field.encode(), []).append(effect)
            return
        step = self._pointers
        for segment in field[1:].split("/"):
            name = segment.replace("~1", "/").replace("~0", "~").encode()
            step = step.next.setdefault(name, _Step())
        step.effects.append(effect)

    def below(self, spot: Spot, names: list[bytes], identities: tuple[str, ...], item: bool) -> Spot:
        effects = [effect for identity in identities for effect in self._by_identity.get(identity, [])]
        # Readers resolve a renamed field, so each of its names selects it. Only its own ones except it.
        others = [
            name for each in identities for name in self._other_names.get(each, []) if name not in names
        ]
        effects += [each for name in others for each in self.by_name.get(name, []) if each.kind != _EXCEPTS]
        effects += [effect for name in names for effect in self.by_name.get(name, [])]
        steps = [step.next[name] for step in spot.steps for name in [b"*", *names] if name in step.next]
        renamed = [step.next[name] for step in spot.steps for name in set(others) if name in step.next]
        steps += [self._without_exceptions(step) for step in renamed]
        if item:
            # Items are not told apart, so an index selects all of them, and excepts none.
            indexed = [below for step in spot.steps for name, below in step.next.items() if name.isdigit()]
            steps += [self._without_exceptions(step) for step in indexed]
        effects += sorted([effect for step in steps for effect in step.effects], key=_order)
        covers = list(spot.covers)
        for index, kind, pattern in effects:
            cover = covers[index]
            covers[index] = _Cover(
                cover.selected or kind == _SELECTS,
                cover.rest and kind != _EXCEPTS,
                cover.pattern if pattern is None else pattern,
            )
        return self._spot(tuple(covers), frozenset([step for step in steps if step.next]))

    def _without_exceptions(self, step: _Step) -> _Step:
        """It is made once, or a recursive type would reach a new spot at each level."""
        if step.selecting is not None:
            return step.selecting
        copy = _Step()
        step.selecting = copy.selecting = copy
        copy.effects = [effect for effect in step.effects if effect.kind != _EXCEPTS]
        copy.next = {name: self._without_exceptions(below) for name, below in step.next.items()}
        return copy

    def _spot(self, covers: tuple[_Cover, ...], steps: frozenset[_Step]) -> Spot:
        spot = self._spots.get((covers, steps))
        if spot is None:
            self.keep_step()
            spot = self._spots[covers, steps] = Spot(self, covers, steps)
        return spot

    def keep_step(self) -> None:
        self.steps_kept += 1
        if self.steps_kept > STEPS_KEPT_MAX:
            raise NotUnderstood("the rules select its fields in too many different ways")

    def lone(self) -> Spot:
        if self._selectors and not self._keys:
            raise NotUnderstood("a lone text or number has no field that a rule could select")
        spot = self._spot(tuple([_Cover(True, True, TOKEN_MASK) for _ in self._selectors]), frozenset())
        if spot.mask is not None:
            spot.mask.rules = ()  # A whole key becomes a token whatever the rules select, so it is no match.
        return spot

    def mask_of(self, covers: tuple[_Cover, ...]) -> Mask | None:
        """Where rules differ, the plain mask shows no more than any of them allows."""
        masking = [index for index, cover in enumerate(covers) if cover.selected or cover.rest]
        if not masking:
            return None
        patterns = {TOKEN_MASK if self._keys else covers[index].pattern for index in masking}
        domains = {self._selectors[index].config.token_domain for index in masking}
        return Mask(
            patterns.pop() if len(patterns) == 1 else PLAIN_MASK,
            Tokenizer(self._token_key, "\0".join(sorted(domains))),
            self._growth,
            tuple([self._selectors[index].rule for index in masking]),
            self._keys,
            self._writing,
        )


def _order(effect: _Effect) -> tuple[int, str]:
    """Sets have no order, and every node must choose the same of two patterns."""
    return effect.kind, effect.pattern or ""
