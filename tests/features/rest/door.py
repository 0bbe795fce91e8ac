"""How a test reaches the routes for records of a running broker."""

import ssl
from functools import cached_property
from itertools import count

import httpx

from tests.features.bridges.sites import Site
from tests.features.tenants.exchanging import give
from tests.shipped.connection import Account
from tests.shipped.tenants import api_of

PAGE = "https://shop.example.com"
"""The one origin that the shared broker allows. Nothing connects to it."""

V2 = "application/vnd.kafka.{}.v2+json"

_numbers = count(1)


class Door:
    def __init__(self, broker):
        self.broker = broker
        self.ca = broker.pki.ca
        self.api = api_of(broker)
        self.kafka = Site(broker)

    @property
    def url(self):
        """On the Admin API's port."""
        return f"{self.broker.admin_url()}/rest"

    @property
    def own_url(self):
        """On the port of `rest.bind`."""
        return f"https://localhost:{self.broker.ready['rest'].rpartition(':')[2]}"

    @cached_property
    def token(self):
        """The administrator's."""
        return self.token_of(self.broker.admin.user)

    def token_of(self, user, **more):
        body = {"name": f"token-{next(_numbers)}", "owner": f"User:{user}", **more}
        return self.api.post("/v1/tokens", body)["token"]

    def topic(self, partitions=1, **config):
        """Creates a topic, and returns its name."""
        name = f"topic-{next(_numbers)}"
        self.kafka.create(name, partitions, **config)
        return name

    def user(self, *permissions):
        """Creates a user with pairs such as ("topic:orders", "produce"), and returns the account."""
        name = f"user-{next(_numbers)}"
        account = Account(name, self.api.post("/v1/users", {"name": name})["password"])
        if permissions:
            give(self.api, name, f"user:{name}", *permissions)
        return account

    def client(self, token=None, url=None, **options):
        """An HTTP client, by default the administrator's. With the token "" it sends no login. Close it."""
        token = self.token if token is None else token
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        options.setdefault("verify", ssl.create_default_context(cafile=self.ca))
        return httpx.Client(base_url=url or self.url, headers=headers, timeout=60, trust_env=False, **options)
