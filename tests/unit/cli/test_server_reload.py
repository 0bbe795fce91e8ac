"""`rivven server reload` where it cannot work. `tests/deployment/test_reload.py` runs it on Linux."""

from types import SimpleNamespace

from rivven_cli.main import run


def test_reload_outside_linux_says_so_and_names_the_signal(monkeypatch, capsys):
    monkeypatch.setattr("rivven_cli.commands.server.sys", SimpleNamespace(platform="darwin"), raising=False)
    unused_pid = 2**31 - 1
    assert run(["server", "reload", "--pid", str(unused_pid)]) == 1
    said = capsys.readouterr().err
    assert "works only on Linux" in said
    assert f"kill -HUP {unused_pid}" in said
