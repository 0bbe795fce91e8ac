"""Writes the subjects of the schema registry as entries of a file for `rivven apply`."""

from __future__ import annotations

from collections.abc import Iterator

from rivven.cluster.metadata.registry.records import READWRITE
from rivven_cli.applying.resources import ApplySite, Members, without_empty_values
from rivven_cli.output import warn
from rivven_client.failures import ClientFailed, FailureKind, WrongArgument
from rivven_client.formats.registry import RegistryApi

SUBJECT_SETTINGS = {"compatibility": "compatibilityLevel", "policy": "compatibilityPolicy"}
"""Maps each subject setting of an apply file to its name in the schema registry."""

_DEFAULTS = {"compatibility": "BACKWARD", "policy": "STRICT"}


def subject_settings(config: Members) -> Members:
    return {name: config.get(theirs) or _DEFAULTS[name] for name, theirs in SUBJECT_SETTINGS.items()}


def exported_subjects(site: ApplySite) -> list[Members]:
    try:
        registry = site.session.registry
        subjects = sorted(registry.subjects(":*:"))
    except WrongArgument as failure:
        warn(f"the file leaves out schemas, because {failure}")
        return []
    except ClientFailed as failure:
        if failure.kind is not FailureKind.SETTINGS:
            raise
        return []  # The broker serves no registry.
    if subjects:
        warn("the file leaves out the ids of schemas, which stored records need; see `rivven schema import`")
    return [entry for subject in subjects if (entry := _entry(registry, subject))]


def describe_registry_settings(registry: RegistryApi) -> Iterator[str]:
    """Describes the settings and modes of the registry and its contexts, and the modes of subjects."""
    config, mode = registry.setting("config"), registry.setting("mode")["mode"]
    defaults = {theirs: _DEFAULTS[name] for name, theirs in SUBJECT_SETTINGS.items()}
    if changed := sorted(name for name, value in config.items() if value != defaults.get(name)):
        yield f"the settings {', '.join(changed)} of the whole registry; see `rivven schema compatibility`"
    if mode != READWRITE:
        yield f"the mode {mode} of the whole registry; see `rivven schema mode`"
    contexts = [f":{name}:" for name in registry.contexts() if name != "."]
    for context in contexts:
        if registry.setting("config", context) != config:
            yield f"the settings of the context {context}"
    for scope in (*contexts, *sorted(registry.subjects(":*:"))):
        if (own := registry.setting("mode", scope)["mode"]) != mode:
            yield f"the mode {own} of {scope}; see `rivven schema mode`"


def _entry(registry: RegistryApi, subject: str) -> Members:
    """Returns a schema subject's entry for an apply file.

    It lists all versions that are not deleted, because references may name any of them, and masks collect
    tags from all. `mask_omissions` names the deleted ones.
    """
    config = registry.setting("config", subject)
    if others := sorted(config.keys() - SUBJECT_SETTINGS.values()):
        warn(f"the file leaves out the settings {', '.join(others)} of the subject {subject}")
    if config.get("alias"):
        warn(f"the file leaves out the versions of {subject}, because it is an alias; masks still read them")
        return {}
    settings, versions = subject_settings(config), list[Members]()
    for number in registry.versions(subject):
        found = registry.version(subject, number)
        version = {"version": number, "type": found["schemaType"], "schema": found["schema"]}
        version |= without_empty_values({"references": found["references"]})
        for name, theirs in (("metadata", "metadata"), ("rule_set", "ruleSet")):
            # A version that names none would inherit that of the version before it.
            if theirs in found or (versions and versions[-1].get(name)):
                version[name] = found.get(theirs, {})
        compared = versions if settings["compatibility"].endswith("_TRANSITIVE") else versions[-1:]
        try:
            if any(registry.incompatibilities(subject, found, each["version"]) for each in compared):
                version["breaking"] = True  # It was registered under another level.
        except ClientFailed as failure:  # A broker without the extra `registry` only serves its schemas.
            warn(f"version {number} of {subject} was not compared with the earlier ones: {failure.reason}")
        versions.append(version)
    return {
        "subject": subject,
        **settings,
        **versions[-1],
        **without_empty_values({"earlier": versions[:-1]}),
    }
