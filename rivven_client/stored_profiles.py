"""Writing profiles.yaml, which `rivven_client.profile` reads: what people wrote in it stays as it is.

A change replaces the lines it is about and no others, so that comments and order survive. The file is
replaced as a whole, so that a reader sees the old one or the new one. Secrets go into files of their own that
only their owner reads; profiles.yaml names them.
"""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from rivven_client.profile import SECRETS, ProfileError, is_ignored, parse_profiles, read_text
from rivven_shared.file_owners import keep_owner, why_failed
from rivven_shared.gitignore import make_ignored_directory
from rivven_shared.symlinks import file_to_replace

_NAME = re.compile(r"\w[\w.@-]{0,99}")
_PRIVATE = 0o600


@dataclass(frozen=True, slots=True)
class StoredProfile:
    """A client profile as it is written in profiles.yaml, where secrets are references such as
    `file:PATH`."""

    name: str
    default: bool
    settings: Mapping[str, str]


def stored_profiles(path: Path) -> list[StoredProfile]:
    """The profiles of the file in its order; none where there is no file. Raises ProfileError."""
    content = parse_profiles(path, _text(path))
    default = content.get("default")
    found = content.get("profiles", {})
    return [
        StoredProfile(str(name), name == default, settings if isinstance(settings, dict) else {})
        for name, settings in found.items()
    ]


def require_name(name: str) -> None:
    """Raises ProfileError unless the profile name is also usable as a file name."""
    if not _NAME.fullmatch(name):
        raise ProfileError(f"A profile's name is made of letters, digits and . _ @ -, not {name!r}")


def store_profile(path: Path, name: str, settings: Mapping[str, str], *, default: bool = False) -> None:
    """Write a profile, in place of one of the same name. `settings` are librdkafka's names and `admin.url`;
    secrets among them must be references. Raises ProfileError."""
    require_name(name)
    for key in settings.keys() & SECRETS:
        if not settings[key].startswith(("file:", "env:")):
            raise ProfileError(f"{key} must be a reference, file:PATH or env:NAME, not the secret itself")
    text = _text(path)
    content = parse_profiles(path, text)
    content.setdefault("profiles", {})[name] = dict(settings)
    changed = _with_profile(text, name, settings)
    if default:
        content["default"] = name
        changed = _with_default(changed, name)
    _replace(path, _verify_edit(path, changed, content), _mode(path))


def change_settings(path: Path, name: str, changes: Mapping[str, str]) -> None:
    """Give settings of a stored profile other values, and keep its comments. Raises ProfileError."""
    text = _text(path)
    content = parse_profiles(path, text)
    content["profiles"][name].update(changes)
    profiles = _entry(_parse_yaml_nodes(text), "profiles")
    # Edit from the end, so that earlier positions stay valid.
    for key, value in reversed(_mapping_entries(_entry(profiles, name))):
        if key.value in changes:
            new = _yaml_scalar(changes[key.value])
            text = text[: value.start_mark.index] + new + text[value.end_mark.index :]
    _replace(path, _verify_edit(path, text, content), _mode(path))


def choose_default(path: Path, name: str) -> None:
    """Make a profile the default one. Raises ProfileError."""
    text = _text(path)
    content = parse_profiles(path, text)
    changed = _verify_edit(path, _with_default(text, name), {**content, "default": name})
    _replace(path, changed, _mode(path))


def delete_profile(path: Path, name: str) -> None:
    """Remove a profile, and what `store_secret` has kept for it alone. Raises ProfileError."""
    text = _text(path)
    content = parse_profiles(path, text)
    own = _files_named([content["profiles"].pop(name)])
    root = _mapping_entries(_parse_yaml_nodes(text))
    gone = [
        pair
        for key, value in root
        if key.value == "profiles"
        for pair in _mapping_entries(value)
        if pair[0].value == name
    ]
    if content.get("default") == name:
        del content["default"]
        gone += [pair for pair in root if pair[0].value == "default"]
    # Edit the text, to keep the user's comments. Cut from the end, so that earlier positions stay valid.
    for key, value in sorted(gone, key=lambda pair: -pair[0].start_mark.index):
        text = _replace_lines(text, key, _last_leaf(value), "", keep=False)
    _replace(path, _verify_edit(path, text, content), _mode(path))
    shared = {file for _, file in _files_named(content["profiles"].values())}
    for setting, file in own:
        kept = path.absolute().parent / f"{name}.{setting.replace('.location', '.pem')}"
        # Delete only a file that was made for this profile, and that no other profile uses.
        if _NAME.fullmatch(name) and file == kept and file not in shared:
            try:
                file.unlink(missing_ok=True)
            except OSError as error:
                raise ProfileError(f"{file}: {why_failed(error)}") from None


def _files_named(profiles: Iterable[Any]) -> list[tuple[str, Path]]:
    return [
        (setting, Path(os.path.expanduser(str(value).removeprefix("file:"))))
        for settings in profiles
        if isinstance(settings, dict)
        for setting, value in settings.items()
    ]


def store_secret(path: Path, profile: str, setting: str, secret: str) -> str:
    """Stores a secret setting in its own file beside profiles.yaml, which only its owner may read.

    Returns the `file:` reference to it.
    """
    file = secret_path(path, profile, setting)
    _replace(file, f"{secret}\n", _PRIVATE)
    return f"file:{file}"


def secret_path(path: Path, profile: str, setting: str) -> Path:
    """The file in which `store_secret` keeps a setting."""
    return path.with_name(f"{profile}.{setting}").absolute()


def _text(path: Path) -> str:
    return read_text(path) if path.exists() else ""


def _verify_edit(path: Path, changed: str, expected: Mapping[str, Any]) -> str:
    """Returns the edited text of profiles.yaml (`changed`) if it parses to `expected`.

    Otherwise, as for a file in flow style, it returns a fresh YAML dump of `expected`.
    """
    import yaml

    try:
        if parse_profiles(path, changed) == expected:
            return changed
    except ProfileError:
        pass
    return yaml.safe_dump(dict(expected), sort_keys=False, allow_unicode=True)


def _with_profile(text: str, name: str, settings: Mapping[str, str]) -> str:
    """The text with the lines of one profile replaced, or added after the last one."""
    root = _mapping_entries(_parse_yaml_nodes(text))
    profiles = next((pair for pair in root if pair[0].value == "profiles"), None)
    if profiles is None:
        return _with_final_newline(text) + "profiles:\n" + _profile_yaml(name, settings, 2)
    inner = _mapping_entries(profiles[1])
    if not inner:
        return _replace_lines(text, profiles[0], profiles[0], _profile_yaml(name, settings, 2), keep=True)
    indent = inner[0][0].start_mark.column
    for key, value in inner:
        if key.value == name:
            return _replace_lines(
                text, key, _last_leaf(value), _profile_yaml(name, settings, indent), keep=False
            )
    last_key, last_value = inner[-1]
    return _replace_lines(
        text, last_key, _last_leaf(last_value), _profile_yaml(name, settings, indent), keep=True
    )


def _with_default(text: str, name: str) -> str:
    for key, value in _mapping_entries(_parse_yaml_nodes(text)):
        if key.value == "default":
            return text[: value.start_mark.index] + _yaml_scalar(name) + text[value.end_mark.index :]
    return f"default: {_yaml_scalar(name)}\n{text}"


def _replace_lines(text: str, first: Any, last: Any, block: str, *, keep: bool) -> str:
    """Replaces the lines from node `first` to `last` with `block`, or with `keep` inserts it after."""
    end = text.find("\n", last.end_mark.index)
    end = len(text) if end < 0 else end + 1
    begin = end if keep else first.start_mark.index - first.start_mark.column
    return _with_final_newline(text[:begin]) + block + text[end:]


def _with_final_newline(text: str) -> str:
    return text if not text or text.endswith("\n") else f"{text}\n"


def _parse_yaml_nodes(text: str) -> Any:
    import yaml

    try:
        return yaml.compose(text, yaml.BaseLoader)
    except yaml.YAMLError:  # An earlier edit broke the text; `_verify_edit` handles that.
        return None


def _mapping_entries(node: Any) -> list[Any]:
    """Returns the key and value nodes of a YAML mapping node, or `[]` for any other node."""
    return list(node.value) if getattr(node, "id", "") == "mapping" else []


def _entry(node: Any, name: str) -> Any:
    """Returns the value node of a YAML mapping's key, or None."""
    return next((value for key, value in _mapping_entries(node) if key.value == name), None)


def _last_leaf(node: Any) -> Any:
    """Returns a YAML node's last leaf. A block node's own end mark would include trailing comments."""
    while node.id != "scalar" and node.value and not node.flow_style:
        node = node.value[-1][1] if node.id == "mapping" else node.value[-1]
    return node


def _profile_yaml(name: str, settings: Mapping[str, str], indent: int) -> str:
    lines = [
        f"{_yaml_scalar(name)}:",
        *(f"  {_yaml_scalar(key)}: {_yaml_scalar(value)}" for key, value in settings.items()),
    ]
    return "".join(f"{' ' * indent}{line}\n" for line in lines)


def _yaml_scalar(value: str) -> str:
    """A text as YAML, quoted where another reader would take it for a number or a truth value."""
    import yaml

    written: str = yaml.safe_dump(value, width=10**9, allow_unicode=True)
    return written.removesuffix("...\n").rstrip("\n")


def _mode(path: Path) -> int:
    return path.stat().st_mode & 0o777 if path.exists() else _PRIVATE


def _replace(path: Path, text: str, mode: int) -> None:
    """Replaces a file atomically, with the permissions `mode`."""
    if is_ignored(path.with_name("profiles.yaml")):
        raise ProfileError(
            f"{path}: a test with `rivven_broker` does not change your own profiles; set XDG_CONFIG_HOME to a"
            " folder of the test"
        )
    try:
        path = file_to_replace(path.absolute())
        make_ignored_directory(path.parent)
        with tempfile.NamedTemporaryFile(dir=path.parent, prefix=f".{path.name}.", delete=False) as new:
            try:
                new.write(text.encode())
                new.flush()
                os.fsync(new.fileno())
                keep_owner(new.fileno(), path)
                os.fchmod(new.fileno(), mode)
                os.replace(new.name, path)
            except BaseException:
                os.unlink(new.name)
                raise
    except OSError as error:
        raise ProfileError(f"{path}: {why_failed(error)}") from None
