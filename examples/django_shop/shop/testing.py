import uuid
from contextlib import suppress
from copy import deepcopy
from datetime import timedelta

from django.conf import settings
from django.test import TransactionTestCase, override_settings

from rivven_client import Refused
from rivven_client.sync import Admin

REAL_TASKS = deepcopy(settings.TASKS)
IMMEDIATE = {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend", "QUEUES": []}
without_queues = override_settings(TASKS={"default": IMMEDIATE})


@without_queues  # In case a subclass does not call this setUp.
class QueueTestCase(TransactionTestCase):
    """Gives each test its own queues and results, and deletes them afterwards."""

    def setUp(self):
        prefix = f"test-{uuid.uuid4().hex}-"
        backend = deepcopy(REAL_TASKS["default"])
        backend["OPTIONS"] |= {"prefix": prefix, "results": f"{prefix}results", "retry_after_s": 0}
        self.enterContext(self.settings(TASKS={"default": backend}))

        admin = self.enterContext(Admin())
        admin.create_cache(f"{prefix}results", timedelta(hours=1))
        self.addCleanup(admin.delete_topic, f"cache.{prefix}results")
        for name in backend["QUEUES"]:
            admin.create_topic(prefix + name)
            admin.alter_group(prefix + name, {"share.jobs.enable": "true"})
            self.addCleanup(delete_queue, admin, prefix + name)


def delete_queue(admin, name):
    admin.alter_group(name, removed=list(admin.group_settings(name)))
    with suppress(Refused):  # The group exists only once a worker has run.
        admin.delete_group(name)
    admin.delete_topic(name)
