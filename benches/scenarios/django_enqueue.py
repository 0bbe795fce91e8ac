"""What results cost Django's `enqueue`: one thread queues tasks with and without them, in turns.

Both use TLS and a password, and wait for the sync. Django runs in the Python that its tests use.
"""

from __future__ import annotations

import os
import subprocess
from datetime import timedelta
from functools import partial
from pathlib import Path
from statistics import median

from benches.harness.checkouts import ROOT
from benches.harness.measures import in_turns
from benches.harness.report import Report
from rivven_client import TLS, sync
from rivven_client.jobs.queues import create_queue
from tests.client.django_python import django_python
from tests.shipped.broker import ShippedBroker

GROUP = "Django's tasks"
ROUNDS = 20


def measure(report: Report, directory: Path, seconds: float) -> None:
    """Each of the 40 turns takes a third of `seconds`."""
    command = [django_python(), "-m", "benches.queues.on_django"]
    with ShippedBroker(directory) as broker:
        way = broker.connection()
        auth = way.account.user, way.account.password
        with sync.Admin(servers=way.bootstrap, auth=auth, tls=TLS(str(way.ca))) as admin:
            create_queue(admin.connection, "default", partitions=3)
            admin.create_cache("results", timedelta(days=1))
        env = {
            "PATH": os.environ["PATH"],
            "HOME": str(directory),
            "RIVVEN_SERVERS": way.bootstrap,
            "RIVVEN_USER": way.account.user,
            "RIVVEN_PASSWORD": way.account.password,
            "RIVVEN_CA": str(way.ca),
            "RIVVEN_ADMIN_URL": broker.admin_url(),
        }
        with subprocess.Popen(
            command, cwd=ROOT, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as site:

            def milliseconds(backend: str) -> float:
                print(backend, seconds / 3, file=site.stdin, flush=True)
                return float(site.stdout.readline())

            pair = in_turns(ROUNDS, partial(milliseconds, "default"), partial(milliseconds, "with_results"))
    case = "one `enqueue`"
    report.add(GROUP, "without results", case, median(pair.first), "ms")
    report.add(GROUP, "with results", case, median(pair.second), "ms")
    report.add(GROUP, "the second to the first", case, pair.ratio(), "x")
