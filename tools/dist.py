"""Builds what is released, and tries it: `python tools/dist.py DIRECTORY`, which `make dist` runs.

Every wheel and sdist is built twice, from the checkout and from the unpacked sdist, and both must be the same
bytes. Each is then installed into an empty environment, with the locked dependencies as the only source of
packages. What pip installed there is written down as a CycloneDX SBOM.

The wheel of the Raft engine is added where there is cargo. It is built once, and its SBOM lists the crates.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import venv
import zipfile
from pathlib import Path
from typing import Any

from environment import NO_CARGO, Environment
from packaging.utils import canonicalize_name

ROOT = Path(__file__).resolve().parents[1]
PIP = (sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", "--no-input")
# The folder of each distribution, and a program that only works when it is installed completely.
PROJECTS = {
    ROOT: """
from rivven.testing import Broker
from rivven_cli.main import run
from rivven_client import sync

assert run(["config", "sample"]) == run(["config", "unit"]) == 0
with Broker(topics=["t"]) as broker, sync.Producer(**broker.settings_for("rivven")) as producer:
    producer.send("t", b"hello")
    producer.flush()
    assert len(broker.records("t")) == 1
""",
    ROOT / "client": "from rivven_client import Admin, Consumer, Producer, ResilientClient, sync",
}


def run(*command: str | Path, cwd: Path = ROOT, **variables: str) -> None:
    """Run a program quietly. If it fails, end with everything it printed."""
    done = subprocess.run(command, cwd=cwd, env=os.environ | variables, capture_output=True, text=True)
    if done.returncode:
        sys.exit(f"{done.stdout}{done.stderr}rivven: this failed: {' '.join(map(str, command))}")


def checksums(directory: Path) -> str:
    """The files of a directory as `sha256sum` lists them."""
    files = sorted(directory.iterdir())
    return "".join(f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in files)


def build(source: Path, target: Path) -> None:
    """Build the sdist, the wheel for every platform and, if something is compiled, the wheel for this one."""
    command = (sys.executable, "-m", "hatchling", "build", "--directory", target)
    run(*command, cwd=source, RIVVEN_PURE_PYTHON="1")
    run(*command, "--target", "wheel", cwd=source, RIVVEN_PURE_PYTHON="")


def build_twice(source: Path, scratch: Path) -> list[Path]:
    """The files built from `source`, once a build from its sdist has given the same."""
    first, second = scratch / "first", scratch / "second"
    build(source, first)
    [sdist] = first.glob("*.tar.gz")
    run("tar", "-xzf", sdist, cwd=scratch)
    build(scratch / sdist.name.removesuffix(".tar.gz"), second)
    if checksums(first) != checksums(second):
        sys.exit(f"{checksums(first)}\n{checksums(second)}rivven: two builds of the same sources differ")
    return sorted(first.iterdir())


def install(file: Path, wheels: Path, trial: str) -> list[dict[str, Any]]:
    """Install a file into an empty environment and run `trial` there. Returns pip's list of packages."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        venv.create(directory, symlinks=True)
        python, report = directory / "bin" / "python", directory / "report.json"
        options = ("--no-compile", "--no-cache-dir", "--no-index", "--find-links", wheels, "--report", report)
        run(*PIP, "--python", python, "install", *options, file, RIVVEN_RULES_PYTHONS="")
        run(python, "-I", "-c", trial, cwd=directory)
        return json.loads(report.read_text(encoding="utf-8"))["install"]


def component(package: dict[str, Any]) -> dict[str, Any]:
    """A package of pip's report as a component of CycloneDX."""
    metadata = package["metadata"]
    name, version = canonicalize_name(metadata["name"]), metadata["version"]
    digest = package["download_info"]["archive_info"]["hash"].removeprefix("sha256=")
    described = {
        "type": "library",
        "name": name,
        "version": version,
        "hashes": [{"alg": "SHA-256", "content": digest}],
    }
    # Our own names need not be registered at the package index, so no address there may point at them.
    # The engine is a dependency only in a release that publishes it.
    return described if package["requested"] else described | {"purl": f"pkg:pypi/{name}@{version}"}


def sbom(packages: list[dict[str, Any]]) -> str:
    """The bill of materials. It has no date or serial number, so that it is reproducible too."""
    [own] = [component(package) for package in packages if package["requested"]]
    others = [component(package) for package in packages if not package["requested"]]
    document = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "version": 1,
        "metadata": {"component": own},
        "components": sorted(others, key=lambda described: described["name"]),
    }
    return json.dumps(document, indent=2) + "\n"


def copy_engine(source: Path, target: Path) -> bytes:
    """Copy the engine's wheel, and return its SBOM, which no longer says where and when it was built."""
    with zipfile.ZipFile(source) as old, zipfile.ZipFile(target, "w") as new:
        [name] = [name for name in old.namelist() if name.endswith(".cyclonedx.json")]
        built = old.read(name)
        document = json.loads(re.sub(rb'path\+file://[^#"]*', b"path+file:///native", built))
        document.pop("serialNumber", None)
        document["metadata"].pop("timestamp", None)
        bill = json.dumps(document, indent=2).encode() + b"\n"
        for entry in old.infolist():
            content = bill if entry.filename == name else old.read(entry)
            if entry.filename.endswith("/RECORD"):
                content = content.replace(recorded(built), recorded(bill))
            new.writestr(entry, content)
    return bill


def recorded(content: bytes) -> bytes:
    """The hash and the size of a file as a wheel's RECORD has them."""
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=")
    return b"sha256=%s,%d" % (digest, len(content))


def add_engine(wheels: Path, finished: Path) -> None:
    """Add the engine's wheel with the SBOM that maturin has put into it."""
    path = Environment(sys.prefix).engine_wheel()
    if path is None:
        print(f"rivven: {NO_CARGO}; its wheel is left out", flush=True)
        return
    file = finished / Path(path).name
    (finished / f"{file.name}.cdx.json").write_bytes(copy_engine(Path(path), file))
    install(file, wheels, "from rivven_raft import Node, founded; assert Node(1, founded(1, b''), 10).commit")
    shutil.copy(file, wheels)  # A broker that is going to be published depends on it.
    print(f"rivven: {file.name} installs", flush=True)


def main(target: Path, scratch: Path) -> None:
    """Nothing reaches `target` unless everything was built and installed."""
    wheels, finished = scratch / "wheels", scratch / "finished"
    finished.mkdir()
    for lock in ("requirements.lock", "requirements/build.lock", "requirements/compiler.lock"):
        run(*PIP, "download", "--require-hashes", "--no-deps", "--requirement", lock, "--dest", wheels)
    add_engine(wheels, finished)
    for source, trial in PROJECTS.items():
        for file in build_twice(source, Path(tempfile.mkdtemp(dir=scratch))):
            packages = install(file, wheels, trial)
            shutil.copy(file, finished)
            (finished / f"{file.name}.cdx.json").write_text(sbom(packages), encoding="utf-8")
            print(f"rivven: {file.name} is reproducible and installs", flush=True)
    (finished / "SHA256SUMS").write_text(checksums(finished), encoding="utf-8")
    shutil.copytree(finished, target, dirs_exist_ok=True)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: python tools/dist.py DIRECTORY")
    with tempfile.TemporaryDirectory(prefix="rivven-dist-") as temporary:
        main(Path(sys.argv[1]), Path(temporary))
