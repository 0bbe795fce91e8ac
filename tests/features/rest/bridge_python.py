"""A Python with `kafka-bridge-client`. It is kept in the user's cache."""

from pathlib import Path

from tests.deployment.programs import python_with_lock

LOCK = Path(__file__).with_name("bridge_client") / "requirements.lock"


def bridge_python():
    return python_with_lock("kafka-bridge-client", LOCK)
