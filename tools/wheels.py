"""Fails unless docs/reference/packages.md names exactly the locked packages that lack a wheel somewhere.

`make lock` runs it. It needs uv and the package index.
"""

import os
import re
import subprocess
import sys
import tomllib
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from pathlib import Path

ROOT = Path(__file__).parents[1]
PAGE = ROOT / "docs/reference/packages.md"
LOCKS = ("requirements/all.lock", "requirements/build.lock", "requirements/engine.lock")
"""What an installation takes. all.lock includes requirements.lock and run.lock."""
PLATFORMS = {
    "Linux on x86-64": "x86_64-manylinux_2_28",
    "Linux on ARM": "aarch64-manylinux_2_28",
    "macOS on x86-64": "x86_64-apple-darwin",
    "macOS on ARM": "aarch64-apple-darwin",
}
OLDEST_MACOS = "15.0"


def pythons() -> list[str]:
    return re.findall(r'Python :: (3\.\d+)"', (ROOT / "pyproject.toml").read_text())


def without_wheel(platform: str, python: str) -> list[str]:
    command = ["uv", "pip", "compile", "--quiet", "--no-deps", "--format", "pylock.toml", *LOCKS]
    command += ["--python-platform", PLATFORMS[platform], "--python-version", python]
    variables = os.environ | {"MACOSX_DEPLOYMENT_TARGET": OLDEST_MACOS}
    resolved = tomllib.loads(subprocess.check_output(command, cwd=ROOT, env=variables, text=True))
    return [package["name"] for package in resolved["packages"] if not package.get("wheels")]


def table(missing: dict[tuple[str, str], list[str]]) -> list[str]:
    """The rows of the page, from the packages that lack a wheel by platform and Python."""
    versions: dict[tuple[str, str], list[str]] = {}
    for (platform, python), packages in missing.items():
        for package in packages:
            versions.setdefault((package, platform), []).append(python)
    return [
        f"| `{package}` | {platform} | {'all' if found == pythons() else ', '.join(found)} |"
        for (package, platform), found in sorted(versions.items())
    ]


def named() -> list[str]:
    return re.findall(r"(?m)^\| `[\w.-]+` \| (?:Linux|macOS) on .*", PAGE.read_text())


def main() -> None:
    targets = list(product(PLATFORMS, pythons()))
    with ThreadPoolExecutor(4) as pool:
        rows = table(dict(zip(targets, pool.map(lambda each: without_wheel(*each), targets), strict=True)))
    if rows != named():
        sys.exit("\n".join([f"rivven: choose other pins, or put these rows into {PAGE.name}:", *rows]))


if __name__ == "__main__":
    main()
