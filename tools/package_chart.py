"""Packs the Helm chart with another default image: `python3 tools/package_chart.py REPOSITORY FOLDER`.

The release workflow runs it for the chart that it publishes. The chart in k8s/ keeps its default, because
installations from a checkout rely on it.
"""

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

CHART = Path(__file__).resolve().parents[1] / "k8s/chart"
DEFAULT_IMAGE = re.compile(r"(?m)^(image:\n  repository: )\S+")
REPOSITORY = re.compile(r"[a-z0-9.-]+(:\d+)?(/[a-z0-9._-]+)+")
"""A registry and a path. It has no tag, because the chart's default tag is its own version."""


def package_chart(repository: str, folder: Path) -> None:
    if not REPOSITORY.fullmatch(repository):
        sys.exit(f"rivven: {repository!r} is not REGISTRY/PATH in lower case, without a tag")
    with tempfile.TemporaryDirectory() as scratch:
        chart = Path(shutil.copytree(CHART, Path(scratch, "chart")))
        values = chart / "values.yaml"
        text, count = DEFAULT_IMAGE.subn(rf"\g<1>{repository}", values.read_text(encoding="utf-8"))
        if count != 1:
            sys.exit(f"rivven: cannot find image.repository in {CHART / values.name}")
        values.write_text(text, encoding="utf-8")
        subprocess.run(["helm", "package", chart, "--destination", folder], check=True)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit("usage: python3 tools/package_chart.py REPOSITORY FOLDER")
    package_chart(sys.argv[1], Path(sys.argv[2]))
