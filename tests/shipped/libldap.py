"""The locked python-ldap, linked with another libldap than the machine's. It is kept in the user's cache."""

import os
import re
import sys
from functools import partial
from importlib.metadata import version

from tests.architecture.source import ROOT
from tests.deployment.programs import installed, required, run


def environment_with_libldap(release):
    """The variables that make a new Python process use this release, from conda-forge."""
    name = f"libldap-{release}-{version('python-ldap')}-{sys.implementation.cache_tag}".replace(".", "_")
    folder = installed(name, install=partial(_install, release))
    return {"PYTHONPATH": str(folder / "binding"), "LD_LIBRARY_PATH": str(folder / "lib")}


def _install(release, folder):
    required("cc")
    run(required("micromamba"), "create", "-y", "-p", folder, "-c", "conda-forge", f"openldap={release}")
    [entry] = re.findall(
        r"(?m)^python-ldap==.*\n(?: +--hash.*\n)+", (ROOT / "requirements/ldap.lock").read_text()
    )
    (folder / "binding.lock").write_text(entry)
    pip = [sys.executable, "-m", "pip", "install", "--require-hashes", "--no-deps", "--no-build-isolation"]
    pip += ["--no-cache-dir"]  # A cached wheel would be linked with the machine's library.
    paths = {"CPPFLAGS": f"-I{folder}/include", "LDFLAGS": f"-L{folder}/lib"}
    run(*pip, "--target", folder / "binding", "-r", folder / "binding.lock", env=os.environ | paths)
