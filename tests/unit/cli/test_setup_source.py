"""`--from USER@HOST` on a node whose `sudo` needs a password."""

import os
import shutil

import pytest

from rivven_cli.exits import CommandFailed
from rivven_cli.setup.source import Source
from tests.architecture.source import ROOT

SSH = """#!/bin/sh -e
case $2 in "sudo -S "*) read -r password ;; *) exit 1 ;; esac
[ "$password" = "open sesame" ]
tar -cf - -C "$(dirname "$0")" rivven.yaml
"""


def test_password_for_sudo_is_asked_for_only_at_a_terminal(tmp_path, monkeypatch):
    shutil.copyfile(ROOT / "tests/golden/released/409de0c4-setup/single.yaml", tmp_path / "rivven.yaml")
    (tmp_path / "ssh").write_text(SSH)
    (tmp_path / "ssh").chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr("click.prompt", lambda *_, **__: "open sesame")
    monkeypatch.setattr("sys.stdin.isatty", lambda: False)
    with pytest.raises(CommandFailed, match="cannot be read"):
        Source("ops@127.0.0.1")
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    assert Source("ops@127.0.0.1").host == "broker.example.com"
