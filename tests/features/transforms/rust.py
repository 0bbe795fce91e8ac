"""Builds the example transform with Redpanda's published SDK and Debian's compiler for Wasm.

The packages are only unpacked, into a cache, because Debian's `rustc` conflicts with the newer one that
the Raft engine needs. A newer cargo cannot drive that compiler, so cargo only fetches the locked crates.
"""

from __future__ import annotations

import fcntl
import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.deployment.programs import CACHE, required, run

EXAMPLE = Path(__file__).resolve().parents[3] / "examples" / "clean"
PACKAGES = ["libstd-rust-dev-wasm32", "libllvm14", "libstd-rust-1.63", "rustc", "lld-14"]
PACKAGES += ["libz3-4", "libedit2", "libbsd0", "libmd0", "libxml2", "libicu72"]
CRATES = [f"redpanda-transform-sdk{part}" for part in ("-varint", "-types", "-sys", "")]
"""Each depends only on those before it."""


def _compiler():
    folder = CACHE / "rust-wasm"
    CACHE.mkdir(parents=True, exist_ok=True)
    with folder.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "complete").exists():
            if not shutil.which("apt-get") or "bookworm" not in Path("/etc/os-release").read_text():
                pytest.skip("the compiler for Wasm is that of Debian 12")
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            run("apt-get", "download", *PACKAGES, cwd=folder)
            with ThreadPoolExecutor(2) as pool:
                list(pool.map(lambda package: _unpack(package, folder), sorted(folder.glob("*.deb"))))
            (folder / "complete").touch()
    return folder / "usr"


def _unpack(package, folder):
    run("dpkg-deb", "--extract", package, folder)
    package.unlink()


def build_example(directory):
    """The path of `clean.wasm` in `directory`."""
    cargo, root, crates = required("cargo"), _compiler(), directory / "crates"
    run(cargo, "vendor", "--locked", "--respect-source-config", crates, cwd=EXAMPLE)
    libraries = os.pathsep.join(map(str, [*root.glob("lib/*-linux-gnu"), root / "lib"]))
    environment = os.environ | {"LD_LIBRARY_PATH": libraries}
    rustc = [root / "bin/rustc", "--sysroot", root, "--target=wasm32-wasi", "--edition=2021", "-O"]
    rustc += ["-L", directory, "--out-dir", directory]
    for crate in CRATES:
        name = crate.replace("-", "_")
        run(*rustc, "--crate-type=lib", "--crate-name", name, crates / crate / "src/lib.rs", env=environment)
        rustc += ["--extern", name]
    linking = [f"-Clinker={root}/bin/rust-lld", "-Cstrip=symbols"]
    run(*rustc, *linking, "--crate-name=clean", EXAMPLE / "src/main.rs", env=environment)
    return directory / "clean.wasm"
