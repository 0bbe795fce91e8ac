"""The compiled checks are built where there is a compiler, and nobody hears of it where there is none."""

from __future__ import annotations

import importlib.util
import shutil
import sysconfig
from pathlib import Path
from types import ModuleType, SimpleNamespace

import pytest

from tests.skips import NO_COMPILER

pytestmark = pytest.mark.medium

ROOT = Path(__file__).parents[2]


def loaded(name: str, path: Path) -> ModuleType:
    spec = importlib.util.spec_from_file_location(name, path)
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@pytest.fixture
def build() -> ModuleType:
    pytest.importorskip("hatchling")
    return loaded("build_native", ROOT / "tools/native.py")


@pytest.mark.skipif(
    not shutil.which("cc") or not Path(sysconfig.get_path("include"), "Python.h").exists(),
    reason=NO_COMPILER,
)
def test_native_checks_are_built_when_a_c_compiler_is_available(build: ModuleType, tmp_path: Path) -> None:
    target = tmp_path / "native.abi3.so"
    assert build.compile_native(str(ROOT / build.SOURCE), str(target))
    assert loaded("native", target).largest_timestamp(b"", 0, 0, 5, 0, 9, False) == -1


@pytest.mark.parametrize("compiler", ["/no/such/compiler", "false", "sleep nothing"])
def test_build_without_c_compiler_is_silent(
    build: ModuleType,
    tmp_path: Path,
    compiler: str,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setenv("CC", compiler)
    assert not build.compile_native(str(ROOT / build.SOURCE), str(tmp_path / "native.abi3.so"))
    assert capfd.readouterr() == ("", "")
    assert list(tmp_path.iterdir()) == []


def test_build_on_an_older_python_runs_none_of_the_source_so_that_pip_can_refuse_it(build, monkeypatch):
    monkeypatch.setattr(build, "sys", SimpleNamespace(version_info=(3, 11, 2), platform="linux"))
    monkeypatch.setattr(build, "runpy", None)
    monkeypatch.delenv("RIVVEN_PURE_PYTHON", raising=False)
    hook = build.NativeBuildHook(str(ROOT), {}, None, None, "", "wheel")
    assert hook.dependencies() == []
    data = {"force_include": {}}
    hook.initialize("standard", data)
    hook._directory.cleanup()
    assert build.COMPILED not in data["force_include"].values()
