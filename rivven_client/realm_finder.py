"""Finds the tenant or namespace in which a profile acts, for the command and the SDK.

A profile shows only what its login and options name (`Profile.named_realm`). A token, a certificate or a
listener may lead elsewhere, so the broker is asked, once for each protocol.

Each HTTP request says what is known of the Kafka login. The node refuses the request if it would act in
another realm (`rivven.http.admin.kafka_realm`).
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import closing
from typing import TYPE_CHECKING

from rivven_client.failures import ClientFailed
from rivven_client.profile import Profile, ProfileError
from rivven_shared.realms import ROOT_WORD, SAME_LOGIN, UNKNOWN, data_realm

if TYPE_CHECKING:
    from rivven_client.admin.http import AdminApi
    from rivven_client.connection import Connection

ASK_AGAIN_S = 60.0
"""How long HTTP requests go uncompared after the Kafka login has failed, and so acts nowhere."""


class RealmFinder:
    """What the broker has said about the realm of one profile. The root is "".

    Threads share it without a lock: a lost race costs one more question.
    """

    def __init__(self) -> None:
        self.before_request: Callable[[AdminApi, bool], None] | None = None
        """Gets the client of each HTTP request before it is sent, and whether the request only reads."""
        self._of_kafka: str | None = None
        self._of_admin: dict[str, str] = {}
        """By the admin token, which a command may drop to act with the Kafka login alone."""
        self._uncompared_until = float("-inf")

    def find_by_kafka(self, connection: Connection) -> str | None:
        """Returns the namespace or root of the Kafka login, or None if the broker is too old or not Rivven.

        Raises ClientFailed.
        """
        from rivven_client.admin.discovery import read_realm

        if self._of_kafka is None:
            self._of_kafka = read_realm(connection)
        return self._of_kafka

    def find_by_new_connection(self, profile: Profile, timeout_s: float) -> str | None:
        """Like `find_by_kafka`, with a connection that is closed again. Also raises ProfileError."""
        from rivven_client.admin.discovery import connect

        if self._of_kafka is not None:
            return self._of_kafka
        with closing(connect(profile, timeout_s)) as connection:
            return self.find_by_kafka(connection)

    def find_by_admin_api(self, api: AdminApi, profile: Profile) -> str:
        """Returns the realm in which the Admin API serves a profile. Raises ClientFailed."""
        from rivven_client.admin import rest

        if api.realm or not api.sends_login or profile.looks_like_root:
            return api.realm
        if profile.admin_token not in self._of_admin:
            caller = rest.whoami(api)
            parts = caller.get("tenant"), caller.get("namespace")
            self._of_admin[profile.admin_token] = "/".join(filter(None, parts))
        return self._of_admin[profile.admin_token]

    def claim(self, profile: Profile, *, sends_login: bool) -> str | None:
        """Returns what an HTTP request says of the Kafka login, or None if there is none to compare with."""
        if not profile.servers:
            return None
        if self._of_kafka is not None:
            return self._of_kafka or ROOT_WORD
        named = profile.named_realm
        if named and profile.mechanism == "OAUTHBEARER":
            return data_realm(named)  # The registry cannot be told a JWT's namespace.
        has_same_login = profile.has_one_login and (sends_login or profile.looks_like_root)
        if "/" in named and not has_same_login:
            return named
        if time.monotonic() < self._uncompared_until:
            return None
        return SAME_LOGIN if has_same_login else UNKNOWN

    def settle_claim(self, profile: Profile, timeout_s: float) -> str | None:
        """Asks a broker for the realm that a node wants to compare with. Returns the new `claim`."""
        try:
            found = self.find_by_new_connection(profile, timeout_s)
        except (ClientFailed, ProfileError):
            # The profile may be meant for HTTP alone, as with a token for a whole tenant.
            found = None
        if found is None:
            self._uncompared_until = time.monotonic() + ASK_AGAIN_S
            return None
        return found or ROOT_WORD
