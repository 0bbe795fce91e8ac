"""A Django site that only queues tasks. The environment has its login.

Each line of its input names a backend and the seconds of a turn. It answers with the milliseconds of one
`enqueue`.
"""

import sys
import time

import django
from django.conf import settings
from django.tasks import task

BACKEND = {"BACKEND": "rivven_client.django.RivvenBackend"}
settings.configure(TASKS={"default": BACKEND, "with_results": BACKEND | {"OPTIONS": {"results": "results"}}})
django.setup()


@task
def send_receipt(address: str) -> None:
    """No worker runs it."""


def milliseconds(backend: str, seconds: float) -> float:
    enqueue = send_receipt.using(backend=backend).enqueue
    enqueue("first@example.com")  # It may have to connect.
    count = 0
    began = time.perf_counter()
    while (took := time.perf_counter() - began) < seconds:
        enqueue("ann@example.com")
        count += 1
    return 1000 * took / count


if __name__ == "__main__":
    for line in sys.stdin:
        alias, length = line.split()
        print(milliseconds(alias, float(length)), flush=True)
