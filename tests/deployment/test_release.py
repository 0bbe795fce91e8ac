"""The release workflow as a document, since only GitHub can run it, and the step that joins the images."""

import json
import os
import re
import tarfile
import tomllib

import pytest
import yaml

from tests.architecture.source import ROOT
from tests.deployment.programs import program, required, run

WORKFLOW = ROOT / ".github/workflows/release.yml"


@pytest.mark.slow
def test_release_workflow_passes_actionlint():
    assert (
        run(program("actionlint"), f"-shellcheck={program('shellcheck')}", *WORKFLOW.parent.iterdir()) == ""
    )


def test_release_workflow_waits_for_ci():
    jobs = yaml.safe_load(WORKFLOW.read_text())["jobs"]
    assert "./.github/workflows/ci.yml" in [jobs[name].get("uses") for name in jobs["draft"]["needs"]]


def test_release_builds_the_image_for_both_architectures_from_the_dist_wheels():
    build = yaml.safe_load(WORKFLOW.read_text())["jobs"]["build"]
    assert [each["machine"] for each in build["strategy"]["matrix"]["include"]] == ["x86_64", "aarch64"]
    script = "".join(step.get("run", "") for step in build["steps"])
    container = (ROOT / "Containerfile").read_text()
    # The compiled engine of rules serves only the Python that built it.
    assert re.findall(r"make dist PYTHON=python(\S+)", script) == re.findall(r"python:(\S+)-slim", container)
    stages = re.findall(r"--build-context (\w+)=dist", script)
    assert stages == re.findall(r"FROM scratch AS (\w+)", container) == ["engine", "broker"]
    [targets] = re.findall(r"for target in (.*); do", script)
    assert sorted(targets.split()) == sorted(re.findall(r"FROM runtime AS (\w+)", container))


def test_slim_image_omits_the_query_dependencies():
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    others = {each for name in extras.keys() - {"all", "query"} for each in extras[name]}
    own = sorted(each.partition(">")[0] for each in set(extras["query"]) - others)
    container = (ROOT / "Containerfile").read_text()
    assert re.findall(r"pip uninstall --yes (.*?) &&", container) == [" ".join(own)]
    assert container.rpartition("\nFROM ")[2].startswith("runtime AS full"), "it is built without --target"


@pytest.mark.nightly
def test_release_publishes_one_image_manifest_for_both_architectures(tmp_path):
    """The workflow's step, on images that hold one file."""
    if os.geteuid():
        pytest.skip("making an image takes root")
    buildah = [required("buildah"), "--root", tmp_path / "images", "--runroot", tmp_path / "run"]
    buildah += ["--storage-driver", "vfs"]
    for machine, architecture in (("x86_64", "amd64"), ("aarch64", "arm64")):
        (tmp_path / machine).mkdir()
        for target in ("full", "slim"):
            made = run(*buildah, "from", "scratch").strip()
            run(*buildah, "copy", made, ROOT / "LICENSE", f"/{target}")
            run(*buildah, "config", "--arch", architecture, "--label", f"target={target}", made)
            run(*buildah, "commit", made, f"docker-archive:{tmp_path}/{machine}/{target}-{machine}.tar")
    (tmp_path / "tools").symlink_to(ROOT / "tools")
    with pytest.raises(AssertionError, match="are for amd64 and amd64"):
        twice = ("x86_64/full-x86_64.tar", "x86_64/slim-x86_64.tar")
        run("sh", "tools/join_images.sh", "wrong.tar", "rivven:1", *twice, cwd=tmp_path)
    steps = yaml.safe_load(WORKFLOW.read_text())["jobs"]["draft"]["steps"]
    [join] = [step["run"] for step in steps if "join_images" in step.get("run", "")]
    run("bash", "-ec", join, cwd=tmp_path, env=os.environ | {"GITHUB_REF_NAME": "v1.2.3"})
    assert not os.listdir(tmp_path / "aarch64")
    assert {file.name: contents(file) for file in (tmp_path / "x86_64").iterdir()} == {
        "rivven-image.tar": ("rivven:1.2.3", {"amd64": "full", "arm64": "full"}),
        "rivven-image-slim.tar": ("rivven:1.2.3-slim", {"amd64": "slim", "arm64": "slim"}),
    }


def contents(file):
    """The name of the one image in an OCI archive, and the label `target` by architecture."""
    with tarfile.open(file) as archive:

        def blob(descriptor):
            return archive.extractfile(f"blobs/{descriptor['digest'].replace(':', '/')}")

        [image], targets = json.load(archive.extractfile("index.json"))["manifests"], {}
        for each in json.load(blob(image))["manifests"]:
            manifest = json.load(blob(each))
            assert all(len(blob(layer).read()) == layer["size"] for layer in manifest["layers"])
            config = json.load(blob(manifest["config"]))
            assert config["architecture"] == each["platform"]["architecture"]
            targets[config["architecture"]] = config["config"]["Labels"]["target"]
    return image["annotations"]["org.opencontainers.image.ref.name"], targets
