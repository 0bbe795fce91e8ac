"""Runs `rivven debug`, and reads what it wrote."""

import json
import tarfile
import uuid

from tests.shipped.tenants import rivven_as


def bundle_of(broker, *words):
    """The files of a new bundle by name, and the problems of each node."""
    path = broker.directory / f"{uuid.uuid4().hex}.tar.gz"
    done = rivven_as(broker, None, "debug", "bundle", "--file", path, *words)
    assert done.returncode == 0, done.stderr + broker.tail()
    with tarfile.open(path) as archive:
        assert {path.stat().st_mode & 0o777, *(member.mode for member in archive)} == {0o600}
        files = {each.name.partition("/")[2]: archive.extractfile(each).read().decode() for each in archive}
    problems = {node["id"]: node["problems"] for node in json.loads(files["summary.json"])["nodes"]}
    assert all((f"rivven: node {node}: " in done.stderr) == bool(found) for node, found in problems.items())
    return files, {node: "; ".join(found) for node, found in problems.items()}


def log_level(broker, *words, code=0):
    """The levels that `rivven debug log-level` prints, by node and logger."""
    done = rivven_as(broker, None, "debug", "log-level", *words, "-o", "json")
    assert done.returncode == code, done.stderr
    return {(row["node"], row["logger"]): row["level"] for row in json.loads(done.stdout)}
