"""The programs of other projects that these tests run. Missing ones are installed into the user's cache."""

from __future__ import annotations

import fcntl
import functools
import hashlib
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "rivven-tests"
_LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)

# The package at conda-forge, and the Go module for machines without micromamba.
SOURCES = {
    "actionlint": ("actionlint", None),
    "cosign": ("cosign=3.0.4", None),
    "shellcheck": ("shellcheck", None),
    "kustomize": ("kustomize=5.8.1", "sigs.k8s.io/kustomize/kustomize/v5@v5.6.0"),
    "minio": ("minio-server=2025.01.20.14.49.07", None),
    "python-3.12": ("python=3.12", None),
    "weed": ("seaweedfs=4.18", None),
    "postgresql": ("postgresql=18.6", None),
    "redis-server": ("redis-server=8.8.0", None),
    "helm": ("kubernetes-helm=4.2.0", None),
    "etcd": ("etcd=3.4.16", None),
    "kube-apiserver": ("kubernetes-server=1.34.3", None),
    "coredns": ("coredns=1.8.4", None),
    "kubectl": ("kubernetes-client=1.34.3", None),
}


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, f"{command[-12:]}\n{done.stdout[-4000:]}\n{done.stderr[-4000:]}"
    return done.stdout


def required(name):
    return shutil.which(name) or pytest.skip(f"{name} is not installed")


@functools.cache
def program(name):
    if found := shutil.which(name):
        return found
    return next(installed(name if name in SOURCES else "prometheus").glob(f"**/bin/{name}"))


def python_with_lock(name, lock, python=sys.executable):
    """The Python of an environment that holds the packages of `lock`, whatever versions the project has."""

    def make_environment(folder):
        run(python, "-m", "venv", folder)
        pip = [folder / "bin/python", "-m", "pip", "--disable-pip-version-check"]
        run(*pip, "install", "--require-hashes", "--no-deps", "--no-compile", "-r", lock)

    version = hashlib.sha256(lock.read_bytes()).hexdigest()[:12]
    return installed(f"{name}-{version}", install=make_environment) / "bin/python"


def installed(name, cache=CACHE, install=None):
    """The folder of a package. `install` fills the folder of one that no package manager has."""
    folder = cache / name
    cache.mkdir(parents=True, exist_ok=True)
    with folder.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "complete").exists():
            shutil.rmtree(folder, ignore_errors=True)
            (install or _install)(folder)
            (folder / "complete").touch()
    return folder


def _install(folder):
    package, module = SOURCES.get(folder.name, (None, None))
    if package and shutil.which("micromamba"):
        run("micromamba", "create", "-y", "-p", folder, "-c", "conda-forge", package)
    elif module and shutil.which("go"):
        run("go", "install", module, env=os.environ | {"GOBIN": str(folder / "bin")})
    elif not package and shutil.which("apt-get"):
        # Debian's package is only unpacked, because installing it would start a service.
        folder.mkdir()
        run("apt-get", "download", folder.name, cwd=folder)
        run("dpkg-deb", "--extract", *folder.glob("*.deb"), folder)
    else:
        pytest.skip(f"{folder.name} is not installed")


def by_name(text):
    """Manifests by `Kind/name`."""
    return {f"{item['kind']}/{item['metadata']['name']}": item for item in yaml.load_all(text, _LOADER)}


def kustomize(folder):
    return by_name(run(program("kustomize"), "build", folder))
