import uuid
from contextlib import suppress
from datetime import timedelta

from django.conf import settings
from django.test import TransactionTestCase

from rivven_client import Refused
from rivven_client.sync import Admin


class QueueTestCase(TransactionTestCase):
    """Gives each test its own queues and results, and deletes them afterwards."""

    def setUp(self):
        prefix = f"test-{uuid.uuid4().hex}-"
        backend = settings.REAL_TASKS["default"]
        options = backend.get("OPTIONS", {}) | {"prefix": prefix, "retry_after_s": 0}
        options["concurrency"] = 1  # SQLite fails tasks that write at the same time.

        admin = self.enterContext(Admin())
        if "results" in options:
            options["results"] = f"{prefix}results"
            admin.create_cache(f"{prefix}results", timedelta(hours=1))
            self.addCleanup(admin.delete_topic, f"cache.{prefix}results")
        for name in backend.get("QUEUES") or ["default"]:
            admin.create_topic(prefix + name)
            admin.alter_group(prefix + name, {"share.jobs.enable": "true"})
            self.addCleanup(delete_queue, admin, prefix + name)
        self.enterContext(self.settings(TASKS=settings.TASKS | {"default": backend | {"OPTIONS": options}}))


def delete_queue(admin, name):
    admin.alter_group(name, removed=list(admin.group_settings(name)))
    with suppress(Refused):  # The group exists only once a worker has run.
        admin.delete_group(name)
    admin.delete_topic(name)
