"""Builds the Containerfile with buildah on a Debian base that mmdebstrap makes. No image is pulled."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from tests.architecture.source import ROOT
from tests.deployment.chroot import AUTHORITIES, PATH, get_python
from tests.deployment.programs import required, run
from tests.shipped.file_systems import off_overlay
from tools.environment import Environment

[SHIPPED_DEBIAN] = re.findall(r"(?m)^ARG BASE=\S+-slim-(\w+)$", (ROOT / "Containerfile").read_text())
"""The code name of the Debian release in the images that a release ships."""

ON_THE_BASE = ("--isolation=chroot", "--pull-never", "--build-arg=BASE=localhost/base")
QUICK_AND_SMALL = (
    "--dpkgopt=force-unsafe-io",
    "--dpkgopt=path-exclude=/usr/share/doc/*",
    "--dpkgopt=path-exclude=/usr/share/locale/*",
)
"""Options of mmdebstrap."""


@contextmanager
def buildah_with_base(directory, release):
    """buildah with a store of its own, which holds the image `localhost/base`."""
    if os.geteuid():
        pytest.skip("making the base image takes root")
    with off_overlay(directory, 16 << 10) as disk:  # buildah's layers are overlays themselves.
        store = disk / "store"
        store.mkdir()
        options = ["--root", store / "images", "--runroot", store / "run", "--storage-driver", "overlay"]
        buildah = partial(run, required("buildah"), *options)
        try:
            _make_base(buildah, release)
            yield buildah
        finally:
            buildah("rm", "--all")
            subprocess.run(["umount", "--quiet", store / "images/overlay"], check=False)
            shutil.rmtree(store)


def _make_base(buildah, release):
    base = buildah("from", "scratch").strip()
    root = buildah("mount", base).strip()
    run(required("mmdebstrap"), "--variant=apt", "--include=ca-certificates", *QUICK_AND_SMALL, release, root)
    shutil.copy(AUTHORITIES, root + AUTHORITIES)  # Package mirrors are trusted as on this machine.
    get_python(Path(root))
    Path(root, "usr/local/bin/python3").symlink_to("python3.14")  # As in Python's own image.
    buildah("config", "--env", f"PIP_CERT={AUTHORITIES}", "--env", f"PATH={PATH}", base)
    buildah("commit", "--rm", base, "localhost/base")


def prebuilt_wheels(directory):
    """The options of `buildah build` that take the engine and the broker from wheels, as a release does."""
    engine = Path(Environment(sys.prefix).engine_wheel(optimised=False)).parent
    build = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", directory / "dist"]
    run(*build, cwd=ROOT)
    return [f"--build-context=engine={engine}", f"--build-context=broker={directory / 'dist'}"]


def own_rust(buildah):
    """The option of `buildah build` that takes this machine's Rust, laid out as in Rust's own image."""
    image, sysroot = (
        buildah("from", "scratch").strip(),
        Path(run(required("rustc"), "--print=sysroot").strip()),
    )
    buildah("copy", image, sysroot, f"/usr/local/rustup/toolchains/{sysroot.name}")
    buildah("commit", "--rm", image, "localhost/rust")
    return "--build-arg=RUST=localhost/rust"


def image_archive(directory, name):
    """The full image under this name, as a file that an engine can load."""
    archive = directory / "image.tar"
    with buildah_with_base(directory, SHIPPED_DEBIAN) as buildah:
        options = [*ON_THE_BASE, *prebuilt_wheels(directory), "--format=docker"]
        buildah("build", *options, "--tag=localhost/full", ROOT)
        buildah("push", "localhost/full", f"docker-archive:{archive}:{name}")
    return archive
