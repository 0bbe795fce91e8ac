"""The compiled engine of rules is used only with the source that it was made of, and is never needed."""

import contextlib
import os
import shutil
import subprocess
import sys
import zipfile
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path

import pytest

from rivven.rules import compiled
from tests.architecture.source import ROOT
from tests.shipped.waiting import until
from tests.skips import NO_COMPILER
from tools import compile_rules

ASK = "from rivven.rules.engine import COMPILED; print(COMPILED)"


def has_compiler():
    try:
        compile_rules.require_compiler()
    except compile_rules.NotCompiled:
        return False
    return True


needs_compiler = pytest.mark.skipif(not has_compiler(), reason=NO_COMPILER)


def python(*arguments, cwd, **variables):
    command = [sys.executable, *arguments]
    inherited = {name: value for name, value in os.environ.items() if name != "RIVVEN_PURE_PYTHON"}
    return subprocess.run(command, cwd=cwd, env=inherited | variables, capture_output=True, text=True)


@pytest.fixture
def checkout(tmp_path):
    """As much of the project as the engine is compiled from."""
    for name in (*compile_rules.sources(ROOT), "rivven/rules/compiled.py", "tools/compile_rules.py"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    return tmp_path


@pytest.mark.medium
@pytest.mark.parametrize("changed", ["rivven/rules/masks.py", "rivven/records/limits.py"])
def test_compiled_rule_engine_is_ignored_after_its_source_changes(checkout, changed):
    sources = compile_rules.sources(checkout)
    build = checkout / compiled.BUILDS / compiled.digest_of(checkout, sources)
    build.mkdir(parents=True)
    assert compiled.current_build(checkout) is None
    (build / compiled.SOURCES).write_text("\n".join(sources))
    assert compiled.current_build(checkout) == str(build)
    with (checkout / changed).open("a") as stream:
        stream.write("\n")
    assert compiled.current_build(checkout) is None


@pytest.mark.medium
def test_rule_engine_build_without_a_compiler_explains_why_unless_run_in_background(checkout):
    asked = python("tools/compile_rules.py", cwd=checkout, CC="/no/such/compiler")
    assert asked.returncode == 1 and "runs as Python: there is no C compiler" in asked.stderr
    beside = python("tools/compile_rules.py", "--beside", str(os.getpid()), cwd=checkout, CC="/no/such")
    assert (beside.returncode, beside.stdout, beside.stderr) == (0, "", "")
    assert not (checkout / compiled.BUILDS).exists()


@needs_compiler
def test_failed_rule_engine_build_leaves_no_files(checkout, monkeypatch):
    monkeypatch.setattr(compile_rules, "SETUP", "raise SystemExit('the compiler has failed')")
    (checkout / "build/rules/left-by-an-interruption").mkdir(parents=True)
    with pytest.raises(compile_rules.NotCompiled, match="the compiler has failed"):
        compile_rules.build_in_place(checkout)
    assert not (checkout / compiled.BUILDS).exists() and not (checkout / "build/rules").exists()


@pytest.mark.medium
@needs_compiler
@pytest.mark.skipif(sys.platform != "linux", reason="looks at /proc")
def test_background_rule_engine_build_blocks_nothing_and_ends_with_the_broker(checkout):
    def building():
        found = []
        for each in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):  # It has ended, or is not ours.
                found += [each] if (each / "cwd").readlink() == checkout else []
        return found

    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as broker:
        assert python("tools/compile_rules.py", "--beside", str(broker.pid), cwd=checkout).returncode == 0
        assert building()
    until(lambda: not building())
    assert not (checkout / compiled.BUILDS).exists()


@needs_compiler
@pytest.mark.slow
@pytest.mark.timeout(600)
def test_platform_wheel_contains_the_compiled_rule_engine(tmp_path):
    """It takes the checkout's build where there is one, as in CI."""
    built = python("-m", "hatchling", "build", "--target", "wheel", "--directory", tmp_path, cwd=ROOT)
    assert built.returncode == 0, built.stderr
    [wheel] = tmp_path.glob("*.whl")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(site := tmp_path / "site")
    assert len(list(site.rglob(f"walk_json{EXTENSION_SUFFIXES[0]}"))) == 1
    assert python("-c", ASK, cwd=site).stdout == "True\n"
    assert python("-c", ASK, cwd=site, RIVVEN_PURE_PYTHON="1").stdout == "False\n"
    with (site / "rivven/rules/walk_json.py").open("a") as stream:
        stream.write("\n")
    assert python("-c", ASK, cwd=site).stdout == "False\n"
