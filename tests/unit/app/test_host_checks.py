"""How limits and clocks are read. tests/deployment has the warnings of the real process."""

from __future__ import annotations

import pytest

from rivven.app import host_checks
from rivven.app.host_checks import clock_problem, memory_limit
from rivven.clock import SystemClock
from rivven.config.load import validate


@pytest.mark.parametrize(
    ("groups", "files", "limit"),
    [
        ("0::/", {"memory.max": "500"}, 500),
        ("0::/", {"memory.max": "max"}, None),
        ("0::/a/b", {"a/b/memory.max": "700", "a/memory.max": "600", "c/memory.max": "1"}, 600),
        ("4:memory:/hidden\n3:cpu,cpuacct:/\n0::/", {"memory/memory.limit_in_bytes": "400"}, 400),
        ("nonsense", {}, None),
    ],
)
def test_host_check_uses_the_lowest_of_the_memory_limits(tmp_path, groups, files, limit):
    assert memory_limit(tmp_path) is None
    files = {f"sys/fs/cgroup/{name}": text for name, text in files.items()} | {"proc/self/cgroup": groups}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    assert memory_limit(tmp_path) == limit


def test_host_check_warns_of_a_clock_that_is_unset_or_went_back(tmp_path):
    changed = tmp_path.stat().st_mtime
    assert clock_problem(tmp_path, changed - 30) is None
    assert clock_problem(tmp_path / "new", changed) is None
    assert "3600 s behind" in clock_problem(tmp_path, changed - 3600)
    assert "before 2025" in clock_problem(tmp_path / "new", 12)


@pytest.mark.parametrize(("processes", "warns"), [(1, False), (2, True)])
def test_host_check_warns_when_all_broker_processes_together_exceed_the_memory_limit(
    tmp_path, monkeypatch, caplog, processes, warns
):
    listener = {"name": "a", "bind": "127.0.0.1:0", "protocol": "sasl_plaintext"}
    config = validate({"data_dir": str(tmp_path), "listeners": [listener], "insecure": True}, "test")
    monkeypatch.setattr(host_checks, "memory_limit", lambda: 1264 << 20)  # The manual's figure.
    host_checks.warn_about_host(config, 1 << 20, SystemClock(), processes)
    assert ("memory" in caplog.text) is warns


@pytest.mark.parametrize(("buffer_mib", "needed_mib"), [(128, 1264), (28, 1164), (8, 1136)])
def test_needed_memory_includes_the_key_maps_of_both_cleaners(tmp_path, buffer_mib, needed_mib):
    listener = {"name": "a", "bind": "127.0.0.1:0", "protocol": "sasl_plaintext"}
    settings = {"data_dir": str(tmp_path), "listeners": [listener], "insecure": True}
    config = validate(settings | {"broker": {"log.cleaner.dedupe.buffer.size": buffer_mib << 20}}, "test")
    assert host_checks.memory_needed(config) == needed_mib << 20


def test_host_check_warns_of_a_key_store_on_the_data_volume(tmp_path):
    def problem(*, dev=False, **encryption):
        listener = {"name": "a", "bind": "127.0.0.1:0", "protocol": "sasl_plaintext"}
        settings = {"data_dir": str(tmp_path / "data"), "listeners": [listener]}
        config = validate(settings | {"storage": {"encryption": encryption}}, "test")
        return host_checks.key_store_problem(config.model_copy(update={"dev": dev}))

    assert problem() is None
    assert f"{tmp_path}/data-keys is on the same volume" in problem(enabled=True)
    assert "same volume" in problem(enabled=True, key_directory=str(tmp_path / "not/yet/there"))
    assert problem(enabled=True, dev=True) is None
    (tmp_path / "link").symlink_to("/dev")
    assert problem(enabled=True, key_directory=str(tmp_path / "link/keys")) is None
    (tmp_path / "data-keys/secrets").mkdir(parents=True)
    assert "same volume" in problem(), "what was encrypted still needs its keys"
