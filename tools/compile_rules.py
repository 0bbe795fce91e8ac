"""Compiles the engine of rules with mypyc: `python tools/compile_rules.py`, which `make compile` runs.

The engine is the same without, only slower. A build is made in a scratch folder, tried, and then renamed into
its place, so one that fails or is interrupted is never used. `rivven/rules/compiled.py` finds it.

With `--beside PID`, as in `make run`, it returns at once, builds silently at the lowest priority, and gives
up when that process ends. With `--into FOLDER` it builds there, for a wheel, and prints the build's path.
It uses the standard library only, because the build of a wheel calls it too.
"""

from __future__ import annotations

import ast
import contextlib
import fcntl
import os
import runpy
import shlex
import shutil
import signal
import subprocess
import sys
import sysconfig
import threading
import time
from importlib.util import find_spec
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
LOCK = "requirements/compiler.lock"
MODULES = (
    "connect_envelopes",
    "field_selection",
    "masks",
    "match_locator",
    "outcome_collector",
    "pattern_search",
    "patterns",
    "payloads",
    "pii_addresses",
    "schema_catalog",
    "text_hook",
    "walk_avro",
    "walk_json",
    "walk_protobuf",
    "walk_records",
    "walker",
)
FILES = [f"rivven/rules/{name}.py" for name in MODULES]
HEAD_START_SECONDS = 10
"""How long a broker has run before the build begins beside it."""

# No installed package is read, so that every environment compiles the same bytes.
SETUP = f"""
from mypyc.build import mypycify
from setuptools import setup

options = ["--no-site-packages", "--ignore-missing-imports", "--follow-imports=silent", "--config-file="]
modules = mypycify(options + {FILES!r}, opt_level="3", debug_level="0", group_name="rivven.rules.engine")
if {sys.platform == "linux"}:  # Otherwise no call between its own functions is inlined.
    modules[0].extra_compile_args.append("-fno-semantic-interposition")
setup(name="engine", packages=[], ext_modules=modules, script_args=["-q", "build_ext", "-b", "built"])
"""
# It only links the libraries, since the project's dependencies need not be installed.
TRIAL = "import ctypes, sys; [ctypes.CDLL(path, 2) for path in sys.argv[1:]]"

FINDING = runpy.run_path(str(ROOT / "rivven/rules/compiled.py"))


class NotCompiled(Exception):
    """Why the engine stays Python."""


def sources(root: Path) -> list[str]:
    """What is compiled, and what that imports: mypyc copies constants and relies on signatures."""
    found = set(FILES)
    for name in FILES:
        for node in ast.walk(ast.parse((root / name).read_bytes())):
            if isinstance(node, ast.ImportFrom) and (node.module or "").startswith("rivven."):
                found.add(f"{node.module.replace('.', '/')}.py")
    return sorted(found)


def require_compiler() -> None:
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")
    if not shutil.which(compiler[0]):
        raise NotCompiled("there is no C compiler")
    if not Path(sysconfig.get_path("include"), "Python.h").exists():
        raise NotCompiled("the headers of Python are missing (python3-dev)")


def has_mypyc() -> bool:
    return bool(find_spec("mypyc") and find_spec("setuptools"))


def python(*arguments: str | Path, cwd: Path, **variables: str) -> None:
    done = subprocess.run(
        [sys.executable, *arguments], cwd=cwd, env=os.environ | variables, capture_output=True, text=True
    )
    if done.returncode:
        raise NotCompiled(done.stdout + done.stderr)


def build(root: Path, scratch: Path) -> Path:
    """Compile a copy of the source, which nobody edits meanwhile. Returns the build, named by its digest."""
    require_compiler()
    variables = {"PYTHONHASHSEED": "0", "TMPDIR": str(scratch)}
    if not has_mypyc():
        variables["PYTHONPATH"] = str(scratch / "mypyc")
        install = ("install", "--require-hashes", "--no-deps", "--only-binary=:all:", "-r", root / LOCK)
        python("-m", "pip", "--no-input", *install, "--target", scratch / "mypyc", cwd=scratch, **variables)
    copy = scratch / "source"
    shutil.copytree(root / "rivven", copy / "rivven", ignore=shutil.ignore_patterns("build", "__pycache__"))
    python("-c", SETUP, cwd=copy, **variables)
    made_of = sources(copy)
    built = (copy / "built/rivven/rules").rename(scratch / FINDING["digest_of"](str(copy), made_of))
    (built / FINDING["SOURCES"]).write_text("\n".join(made_of) + "\n", encoding="utf-8")
    python("-c", TRIAL, *built.glob("*.so"), cwd=scratch)
    for file in built.iterdir():
        with file.open("rb") as stream:
            os.fsync(stream.fileno())
    return built


def current(root: Path) -> Path | None:
    found = FINDING["current_build"](str(root))
    return None if found is None else Path(found)


def build_in_place(root: Path) -> None:
    """Give a checkout the build that fits it. The lock lets one process at a time do so."""
    require_compiler()
    builds, scratch = root / FINDING["BUILDS"], root / "build" / "rules"
    scratch.parent.mkdir(exist_ok=True)
    with scratch.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if current(root):
            return
        shutil.rmtree(scratch, ignore_errors=True)  # An interrupted build has left it.
        scratch.mkdir()
        try:
            built = build(root, scratch)
            shutil.rmtree(builds, ignore_errors=True)
            builds.mkdir()
            built.rename(builds / built.name)
        finally:
            shutil.rmtree(scratch, ignore_errors=True)


def end_with(pid: int) -> None:
    """End this process and the compiler when that process has ended."""
    with contextlib.suppress(OSError):
        while True:
            os.kill(pid, 0)
            time.sleep(0.1)
    os.killpg(0, signal.SIGKILL)


def build_beside(pid: int) -> None:
    if current(ROOT) or os.environ.get("RIVVEN_PURE_PYTHON") or os.fork():
        return
    os.setpgid(0, 0)
    nowhere = os.open(os.devnull, os.O_RDWR)
    for descriptor in (0, 1, 2):
        os.dup2(nowhere, descriptor)
    os.nice(19)
    require_compiler()
    threading.Thread(target=end_with, args=(pid,), daemon=True).start()
    time.sleep(HEAD_START_SECONDS)
    build_in_place(ROOT)


def main(arguments: list[str]) -> None:
    if len(arguments) == 2 and arguments[0] == "--beside":
        with contextlib.suppress(NotCompiled, OSError):
            build_beside(int(arguments[1]))
    elif len(arguments) == 2 and arguments[0] == "--into":
        try:
            print(build(ROOT, Path(arguments[1]).resolve()))
        except (NotCompiled, OSError) as why:
            sys.exit(f"rivven: {sys.executable} cannot compile the engine of rules: {why}")
    elif arguments:
        sys.exit("usage: python tools/compile_rules.py [--beside PID | --into FOLDER]")
    elif not current(ROOT):
        print("rivven: compiling the engine of rules, about half a minute", flush=True)
        try:
            build_in_place(ROOT)
        except (NotCompiled, OSError) as why:
            sys.exit(f"rivven: the engine of rules is not compiled, and runs as Python: {why}")


if __name__ == "__main__":
    main(sys.argv[1:])
