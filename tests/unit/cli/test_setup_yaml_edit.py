"""The edits of `rivven setup` change only the wanted values, in any style of YAML, and keep all comments."""

import json
import re

import pytest

from rivven.config.strict_yaml import parse_mapping
from rivven_cli.exits import CommandFailed
from rivven_cli.setup import yaml_edit
from rivven_cli.setup.yaml_edit import edit_yaml
from tests.architecture.source import ROOT

pytestmark = pytest.mark.medium

RELEASED = (ROOT / "tests/golden/released/409de0c4-setup/node-2-of-3.yaml").read_text()

SETTINGS = {
    "node.id": 4,
    "listeners.0.advertised": "[fd00::4]:9093",
    "storage.remote.folder": "/mnt/backup",
    "storage.remote.backup": True,
    "cluster.listener.bind": ":9393",
    "cluster.join": ["a:9393", "b:9393"],
    "cluster.found": None,
    "audit.format": None,
}

STYLES = {
    "released": RELEASED,
    "crlf": RELEASED.replace("\n", "\r\n"),
    "marked": f"\ufeff# Größe 😀\n---\n{RELEASED}...\n",
    "wide": re.sub(r"(?m)^(  )+(?=  [a-z#])|^(?=  )", r"\g<0>  ", RELEASED),
    "json": json.dumps(parse_mapping(RELEASED.encode()), indent=1),
    "flow": "node: {id: 2}  # one\nlisteners: [{advertised: 'a#b:1'}]\nstorage: {}\n"
    "cluster: {\n  join: [x,  # two\n    y],  # three\n  found: true  # four\n}",
    "empty sections": "node:  # one\nlisteners:\n- name: x\nstorage: null\ncluster:\n  # two\n",
    "region only": "listeners:\n- name: x\ncluster:\n  region: eu  # one\nnote: |\n  # text\n",
    "list with comments": "listeners:\n- name: x\ncluster:\n  found: true # one\n  join: # two\n"
    "  - x # three\n  # four\n  - y # five",
}


@pytest.mark.parametrize("style", STYLES)
def test_edit_changes_only_the_settings_and_keeps_every_comment(style):
    text = STYLES[style]
    edited = edit_yaml(text.encode(), SETTINGS)
    before, after = parse_mapping(text.encode()), parse_mapping(edited)
    assert after.pop("node") == {**(before.pop("node", None) or {}), "id": "4"}
    assert after.pop("listeners") == [{**before.pop("listeners")[0], "advertised": "[fd00::4]:9093"}]
    remote = {"folder": "/mnt/backup", "backup": True}
    assert after.pop("storage") == {**(before.pop("storage", None) or {}), "remote": remote}
    cluster = before.pop("cluster") or {}
    cluster.pop("found", None)
    cluster |= {"join": ["a:9393", "b:9393"], "listener": {**cluster.get("listener", {}), "bind": ":9393"}}
    assert after.pop("cluster") == cluster
    assert after == before
    assert sorted(re.findall(r"# .*", edited.decode())) == sorted(re.findall(r"# .*", text))
    assert edit_yaml(edited, SETTINGS) == edited
    if style == "crlf":
        assert edited.count(b"\n") == edited.count(b"\r\n")


def test_new_key_follows_the_comments_of_the_section_before_it():
    edited = edit_yaml(RELEASED.encode(), {"storage.remote.folder": "/mnt/backup"}).decode()
    last = "    # key_rotation_days: 90\n"
    assert edited == RELEASED.replace(last, f'{last}  remote:\n    folder: "/mnt/backup"\n')


def test_removed_key_takes_its_line_along():
    edited = edit_yaml(RELEASED.encode(), {"cluster.found": None}).decode()
    assert edited == RELEASED.replace("  found: true\n", "")


@pytest.mark.parametrize("slip", ["a: 2\nb: 2\n", "a: [\n"])
def test_edit_with_any_other_effect_is_refused(monkeypatch, slip):
    monkeypatch.setattr(yaml_edit, "_edit_text", lambda *_: slip)
    with pytest.raises(CommandFailed, match="cannot be changed safely"):
        edit_yaml(b"a: 1\nb: 1\n", {"a": 2})
