"""A Python with Django 6, which needs a newer Python than the project. It is kept in the user's cache."""

import sys
from pathlib import Path

from tests.deployment.programs import installed, python_with_lock

SITE = Path(__file__).with_name("django_site")
LOCK = SITE / "requirements.lock"


def django_python():
    python = sys.executable if sys.version_info >= (3, 12) else installed("python") / "bin/python"
    return python_with_lock("django", LOCK, python)
