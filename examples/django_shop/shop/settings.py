"""The login comes from the command line's profile, or from RIVVEN_SERVERS and its relatives."""

import sys

ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.sqlite3"}}
INSTALLED_APPS = ["rivven_client.django", "shop"]
ROOT_URLCONF = "shop.urls"

TASKS = {
    "default": {
        "BACKEND": "rivven_client.django.RivvenBackend",
        "QUEUES": ["default"],
        "OPTIONS": {"prefix": "shop-", "results": "shop-results", "concurrency": 4},
    }
}

# Tests must not reach the application's queues.
REAL_TASKS = TASKS
if sys.argv[1:2] == ["test"] or "pytest" in sys.modules:
    immediate = {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend", "QUEUES": []}
    TASKS = dict.fromkeys(REAL_TASKS, immediate)
