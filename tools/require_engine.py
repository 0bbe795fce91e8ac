"""Adds the Raft engine to the broker's dependencies in pyproject.toml: `python3 tools/require_engine.py`.

The release workflow runs it before it builds what it publishes. Do not commit the change: an installation
from a checkout would then ask the package index for a version that is not there, or that is not ours.
"""

import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
PLATFORMS = "sys_platform == 'linux' and (platform_machine == 'x86_64' or platform_machine == 'aarch64')"
"""The platforms for which the workflow builds a wheel of the engine."""
LIST_START = "\ndependencies = [\n"


def require_engine(root: Path) -> str:
    """Returns the requirement. A second call changes nothing."""
    engine = tomllib.loads((root / "native/pyproject.toml").read_text(encoding="utf-8"))["project"]
    requirement = f"{engine['name']}=={engine['version']}; {PLATFORMS}"
    path = root / "pyproject.toml"
    text = path.read_text(encoding="utf-8")
    if requirement not in text:
        text = text.replace(LIST_START, f'{LIST_START}    "{requirement}",\n', 1)
    if requirement not in tomllib.loads(text)["project"]["dependencies"]:
        sys.exit(f"rivven: cannot find the list of dependencies in {path}")
    path.write_text(text, encoding="utf-8")
    return requirement


if __name__ == "__main__":
    print(f"rivven: the broker now requires {require_engine(ROOT)}")
