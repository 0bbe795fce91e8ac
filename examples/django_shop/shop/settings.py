"""The login comes from the command line's profile, or from RIVVEN_SERVERS and its relatives."""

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
