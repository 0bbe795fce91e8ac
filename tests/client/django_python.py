"""A Python with Django 6, which needs a newer Python than the project. It is kept in the user's cache."""

import hashlib
import sys
from pathlib import Path

from tests.deployment.programs import installed, run

SITE = Path(__file__).with_name("django_site")
LOCK = SITE / "requirements.lock"


def django_python():
    version = hashlib.sha256(LOCK.read_bytes()).hexdigest()[:12]
    return installed(f"django-{version}", install=_make_environment) / "bin/python"


def _make_environment(folder):
    python = sys.executable if sys.version_info >= (3, 12) else installed("python") / "bin/python"
    run(python, "-m", "venv", folder)
    pip = [folder / "bin/python", "-m", "pip", "--disable-pip-version-check"]
    run(*pip, "install", "--require-hashes", "--no-deps", "--no-compile", "-r", LOCK)
