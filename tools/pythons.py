"""Runs the tests of TLS with every other supported Python here: `make pythons`.

What OpenSSL refuses by default and what the `ssl` module checks differs between versions. So one version does
not stand for the others. Each gets a virtual environment of its own under `.venv/pythons`. Runs on the
machine's Python and uses the standard library only. Arguments like `3.13` choose among the versions.
`--is-newest` only checks the Python that runs it.
"""

from __future__ import annotations

import glob
import os
import shutil
import ssl
import subprocess
import sys

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
SUPPORTED = ((3, 11), (3, 12), (3, 13), (3, 14))
# From this version on, OpenSSL keeps the error of a failed write: see rivven_shared/tls_sockets.py.
NEW_OPENSSL = (3, 4)
# Where version managers keep interpreters that are not on the path.
ELSEWHERE = (
    os.path.join(os.environ.get("PYENV_ROOT", "~/.pyenv"), "versions/%d.%d.*/bin/python3"),
    "~/.local/share/uv/python/cpython-%d.%d*/bin/python3",
)
# By their names; client certificates and revocation are told by the TLS handshake too.
ABOUT = ("tls", "crl", "certificate", "authority", "x509", "/peers/")
PROBE = "import ensurepip, sys; print('%d.%d' % sys.version_info[:2])"


def is_usable(python: str, version: tuple[int, int]) -> bool:
    """Whether it runs, is what its name says (a shim may not be), and can make environments."""
    try:
        done = subprocess.run([python, "-c", PROBE], capture_output=True, text=True, timeout=60, check=False)
    except (OSError, subprocess.SubprocessError):
        return False
    return done.stdout.strip() == "%d.%d" % version


def find(version: tuple[int, int]) -> str | None:
    """The first interpreter of a version."""
    on_path = shutil.which("python%d.%d" % version)
    found = [] if on_path is None else [on_path]
    for pattern in ELSEWHERE:
        found += sorted(glob.glob(os.path.expanduser(pattern % version)), reverse=True)
    return next((path for path in found if is_usable(path, version)), None)


def tests() -> list[str]:
    """The files with tests of TLS, of every kind there is."""
    found = glob.glob("tests/**/test_*.py", root_dir=ROOT, recursive=True)
    return sorted(path for path in found if any(word in path for word in ABOUT))


def check_newest() -> int:
    """0 if this is the newest supported Python, and it has a new OpenSSL."""
    if sys.version_info[:2] == SUPPORTED[-1] and ssl.OPENSSL_VERSION_INFO >= NEW_OPENSSL:
        return 0
    wanted = "Python %d.%d with OpenSSL %d.%d or later" % (*SUPPORTED[-1], *NEW_OPENSSL)
    print(f"rivven: this needs {wanted}, not {sys.version.split()[0]} with {ssl.OPENSSL_VERSION}")
    return 1


def main() -> int:
    """0 if the tests pass with each Python there is; with none besides this one that is said, and 0."""
    outcomes: dict[str, str] = {}
    for version in SUPPORTED:
        name = "%d.%d" % version
        if sys.argv[1:] and name not in sys.argv[1:]:
            continue
        if version == sys.version_info[:2]:
            outcomes[name] = "make test runs with it"
            continue
        python = find(version)
        if python is None:
            outcomes[name] = "not on this machine"
            continue
        print(f"rivven: the tests of TLS with Python {name}", flush=True)
        command = [
            "make",
            "test",
            "MARKS=not nightly",
            f"PYTHON={python}",
            f"VENV=.venv/pythons/{name}",
            f"TESTS={' '.join(tests())}",
        ]
        # These tests import few of the packages, and compiling all of them is most of an installation.
        environment = os.environ | {"PIP_COMPILE": "false"}
        outcomes[name] = "FAILED" if subprocess.call(command, cwd=ROOT, env=environment) else "passed"
    for name, outcome in outcomes.items():
        print(f"rivven: Python {name}: {outcome}")
    return int("FAILED" in outcomes.values())


if __name__ == "__main__":
    sys.exit(check_newest() if sys.argv[1:] == ["--is-newest"] else main())
