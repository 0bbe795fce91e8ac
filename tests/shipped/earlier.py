"""Brokers that run the code of an earlier commit, from this checkout's history and with its packages."""

import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

RELEASED = "6091f084"
"""0.10.0, which knows cluster level 11."""
TWELFTH_RELEASE = "819aefff"
"""0.9.3, which also knows cluster level 11: it does not tell the other nodes its version."""
ELEVENTH_RELEASE = "14eca8c7"
"""0.9.2, which also knows cluster level 11: it lists the batches that a start has skipped in a file."""
TENTH_RELEASE = "172bf0f2"
"""0.9.1, which also knows cluster level 11: no resume points, or unsent audit lines."""
NINTH_RELEASE = "947db6ea"
"""0.9.0, which also knows cluster level 11: a CRL revokes no token."""
EIGHTH_RELEASE = "1cd84a0e"
"""0.8.0, which also knows cluster level 11: no upload history, shared suspensions or times in cursors."""
SEVENTH_RELEASE = "409de0c4"
"""0.7.0, which also knows cluster level 11: no findings, records over HTTP or backup folders."""
SIXTH_RELEASE = "f9bf25dd"
"""0.6.0, which knows cluster level 10: no restart check, conditional requests or address ranges."""
FIFTH_RELEASE = "baa3ebb4"
"""0.5.0, which knows cluster level 9: no compressed audit files, spare deliveries or held letters."""
FOURTH_RELEASE = "86ef8d14"
"""It knows cluster level 8: no write-ahead log, erasure orders or notes of jobs."""
THIRD_RELEASE = "b705b5c1"
"""It knows cluster level 6: no kept topics, dead letters, dry runs of routes or fence of the bucket."""
SECOND_RELEASE = "c8cf2fad"
"""It knows cluster level 3: no tenants, rules on data, throttles or bridges."""
ROOT = Path(__file__).parents[2]


def export(commit, directory):
    """Write the files of a commit into a new directory. False if the history does not have the commit."""
    if shutil.which("git") is None:
        return False
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        return False
    directory.mkdir()
    subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)
    return True


def write_program(path, first, python=sys.executable, entry=("-m", "rivven"), **variables):
    """A `rivven` command whose processes, workers included, look for modules in the directory `first`."""
    words = [f"{name}={value}" for name, value in {"PYTHONPATH": first, **variables}.items()]
    command = shlex.join(["env", *words, python, "-P", *entry])
    path.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
    path.chmod(0o700)
    return path


def program_of(commit, directory):
    """The `rivven` command of that commit. The test is skipped where there is no history.

    All tests of one run share the files, so that Python compiles them only once.
    """
    run = next((each for each in directory.parents if re.fullmatch(r"pytest-\d+", each.name)), directory)
    source = run / f"source-{commit}"
    if not source.exists():
        if not export(commit, directory / commit):
            pytest.skip(f"this checkout lacks the history with commit {commit}")
        try:
            (directory / commit).rename(source)
        except OSError:
            assert source.exists()  # Another worker was faster.
    return write_program(directory / f"rivven-{commit}", source)
