"""Extends masks with facts from all schema versions: the fields that tags select, and the other names of
renamed fields.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from rivven.rules.field_selection import Selection, Selector, dotted_names
from rivven.rules.masks import Growth
from rivven.rules.rule import MaskField
from rivven.schemas.shape import Mount, PartTag, Shape
from rivven.schemas.tag_paths import ANY_NAME, TagPath, pointer


class VersionedMask(NamedTuple):
    rule: str
    config: MaskField
    versions: list[Shape]
    """All versions of the topic's subject and of the rule's `subjects`."""


def select_masked_fields(
    masks: Sequence[VersionedMask],
    siblings: Sequence[Shape],
    referenced: Sequence[Shape],
    token_key: bytes,
    growth: Growth,
    keys: bool = False,
    writing: bool = False,
    reference_names: Sequence[Sequence[str]] = (),
) -> Selection:
    """Builds the `Selection`, which tells what fields these masks select. `siblings` and `referenced` are the
    other versions and the references of the record's schema (see `Relatives`). Without `reference_names`, the
    tags of a referenced JSON Schema apply wherever any reference is used.
    """
    selectors = [_selector(mask, referenced, reference_names) for mask in masks]
    fields = [field for mask in masks for field in mask.config.fields]
    wanted = {name for field in fields for name in (*field.split("/"), *dotted_names(field))}
    own = {id(shape): shape for mask in masks for shape in mask.versions}
    evolved = {
        id(s): s for mask in masks if mask.config.tags or len(mask.versions) > 1 for s in mask.versions
    }
    other_names = _other_names({name for field in fields for name in field.split("/")}, [*evolved.values()])
    weak_names = _other_names(wanted, [*own.values(), *siblings, *referenced])
    return Selection(selectors, token_key, growth, keys, writing, other_names, weak_names)


def _selector(
    mask: VersionedMask, referenced: Sequence[Shape], reference_names: Sequence[Sequence[str]]
) -> Selector:
    """Build a mask's `Selector`. Tags accumulate over all schema versions, so that no new version can unmask
    a field.
    """
    wanted, shapes = mask.config.tags, mask.versions
    selector = Selector(mask.rule, mask.config, {}, {}, {}, {})
    if not wanted:
        return selector
    mixed = len({shape.type for shape in shapes}) > 1
    for shape in shapes:
        for identity, name, tags in shape.tagged:
            for tag in [tag for tag in tags if tag in wanted][:1]:
                if shape.type == "JSON":
                    selector.tagged_fields[identity or name] = tag
                else:
                    selector.tagged_identities[identity] = tag
                if mixed and name:  # Only the name carries over to another format.
                    selector.tagged_fields[name] = tag
    _tag_renamed_fields(selector.tagged_identities, shapes)
    _add_weak_tags(selector, shapes, referenced, mixed)
    for field, tag in _mounted_tags(shapes, referenced, reference_names, wanted):
        selector.weak_fields[field] = tag
        if mixed and (name := _last_path_name(field)):
            selector.weak_fields[name] = tag
    return selector


def _add_weak_tags(selector: Selector, shapes: list[Shape], referenced: Sequence[Shape], mixed: bool) -> None:
    """Adds the tags from `metadata.tags` of all schema versions, and the tags of referenced subjects, to a
    mask's selection. They select weakly: their mask patterns apply only to fields that nothing else selects.
    """
    wanted, fields, identities = selector.config.tags, selector.weak_fields, selector.weak_identities
    every, paths = [*shapes, *referenced], {}
    for position, shape in enumerate(every):
        for path, tags in shape.tag_paths:
            for tag in [tag for tag in tags if tag in wanted][:1]:
                if shape.type != "JSON":
                    paths[path] = tag
                    continue
                # A referenced JSON Schema describes a part of the value, at any depth.
                fields[path if position < len(shapes) else _last_path_name(path) or path] = tag
                if mixed and (name := _last_path_name(path)):
                    fields[name] = tag
    for shape in referenced:
        if shape.type == "JSON":
            continue
        for identity, _, tags in shape.tagged:
            for tag in [tag for tag in tags if tag in wanted][:1]:
                identities[identity] = tag
    full_names = {each for shape in every for each in _full_names(shape)} if paths else set()
    for path, tag in paths.items():
        matches = TagPath(path).matches
        for identity, full_name in full_names:
            if matches(full_name):
                identities[identity] = tag
                if mixed:
                    fields[identity.rpartition(".")[2]] = tag
    identities.update(selector.tagged_identities)
    _tag_renamed_fields(identities, every)


def _mounted_tags(
    shapes: list[Shape], referenced: Sequence[Shape], names: Sequence[Sequence[str]], wanted: tuple[str, ...]
) -> Iterator[tuple[str, str]]:
    """Yields (field, tag) for the tags in any version of a referenced JSON Schema, at each place where any
    version of the referring schema uses it.
    """
    mounts = {Mount(*each) for shape in shapes for each in shape.mounts}
    # Only another version of a referenced schema uses these, so their places are known only by name.
    known = {mount.reference for mount in mounts}
    distant = {Mount(*each) for shape in referenced for each in shape.mounts}
    mounts |= {mount._replace(exact=False) for mount in distant if mount.reference not in known}
    by_reference: dict[str, list[Mount]] = {}
    for mount in sorted(mounts):
        by_reference.setdefault(mount.reference, []).append(mount)
    tagged: dict[tuple[str, PartTag], None] = {}
    for position, shape in enumerate(referenced):
        for name in names[position] if names else by_reference:
            tagged.update(dict.fromkeys((name, PartTag(*each)) for each in shape.part_tags))
    for name, field in tagged:
        for tag in [tag for tag in field.tags if tag in wanted][:1]:
            selected = (_field_at_mount(field, mount) for mount in by_reference.get(name, ()))
            yield from ((each, tag) for each in selected if each)


def _field_at_mount(field: PartTag, mount: Mount) -> str:
    """Returns the pointer or name of a tagged field in the value, or "" if the mount does not hold it."""
    if field.part is not None and field.part != mount.part:
        return ""
    inside = field.path
    if field.exact:
        if inside[: len(mount.inner)] != mount.inner:
            return ""
        inside = inside[len(mount.inner) :]
    path = (*mount.path, *inside)
    if field.exact and mount.exact:
        return pointer(path) or "/*"
    names = [step for step in path if step != ANY_NAME]
    # Where no name can say which field is meant, the tag covers the whole value.
    return names[-1] if names and names[-1][:1] not in ("", "/") else "/*"


def _last_path_name(field: str) -> str:
    names = field.split("/") if field.startswith("/") else dotted_names(field) or [field]
    return "" if names[-1] == "*" else names[-1]


def _full_names(shape: Shape) -> Iterator[tuple[str, str]]:
    """Yields each field identity (a field's key across schema versions) that is based on a name, with each
    full name by which `metadata.tags` may refer to it.
    """
    if shape.type == "JSON":
        return
    spaces: dict[str, list[str]] = {}
    for owner, space in shape.namespaces:
        spaces.setdefault(owner, []).append(space)
    groups = (
        [child[2] for node in shape.table for child in node[3]] if shape.type == "AVRO" else shape.renamed
    )
    for identity in (identity for group in groups for identity in group if "#" not in identity):
        yield identity, identity
        for space in filter(None, spaces.get(identity.rpartition(".")[0], ())):
            yield identity, f"{space}.{identity}"


def _tag_renamed_fields(tags: dict[str, str], shapes: list[Shape]) -> None:
    for field in _renamed_fields(shapes) if tags else []:
        for tag in [tags[each] for each in field if each in tags][:1]:
            tags.update({each: tag for each in field if each not in tags})


def _renamed_fields(shapes: list[Shape]) -> list[list[str]]:
    """Groups the identities (keys of a field across schema versions) that belong to the same renamed field,
    even if a later version has dropped the alias that links them.
    """
    links: dict[str, list[str]] = {}
    for group in [group for shape in shapes for group in shape.renamed]:
        for other in group[1:]:
            links.setdefault(group[0], []).append(other)
            links.setdefault(other, []).append(group[0])
    fields: list[list[str]] = []
    while links:
        first, waiting = links.popitem()
        fields.append([first])
        while waiting:
            identity = waiting.pop()
            if identity in links:
                fields[-1].append(identity)
                waiting += links.pop(identity)
    return fields


def _other_names(wanted: set[str], shapes: list[Shape]) -> dict[str, list[bytes]]:
    """Maps each field's identity (its key across schema versions) to those of the field's names, in any
    version, that are in `wanted`.
    """
    found: dict[str, list[bytes]] = {}
    for identities in _renamed_fields(shapes) if wanted else []:
        names = sorted([name.encode() for name in wanted & {each.rpartition(".")[2] for each in identities}])
        if names:
            found.update(dict.fromkeys(identities, names))
    return found
