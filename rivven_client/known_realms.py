"""Keeps the tenant or namespace in which a profile acts, for the command and the SDK.

A profile shows only what its login and options name (`Profile.named_realm`). A token, a certificate or a
listener may lead elsewhere, so the broker is asked, once for each protocol: see `kafka_realm` and
`AdminApi.find_realm`.

Each HTTP request says what is known of the Kafka login. The node refuses the request if it would act in
another realm (`rivven.http.admin.kafka_realm`).
"""

from __future__ import annotations

import time
from collections.abc import Callable

from rivven_client.profile import Profile
from rivven_shared.realms import ROOT_WORD, SAME_LOGIN, UNKNOWN, data_realm

ASK_AGAIN_S = 60.0
"""How long HTTP requests go uncompared after the Kafka login has failed, and so acts nowhere."""


class KnownRealms:
    """What the broker has said about the realm of one profile. The root is "".

    Threads share it without a lock: a lost race costs one more question.
    """

    def __init__(self) -> None:
        self.before_request: Callable[[Callable[[], str], bool], None] | None = None
        """Runs before each HTTP request. It gets a function that finds its realm, and whether it reads."""
        self.of_kafka: str | None = None
        self.of_admin: dict[str, str] = {}
        """By the admin token, which a command may drop to act with the Kafka login alone."""
        self._uncompared_until = float("-inf")

    def pause_comparing(self) -> None:
        """Lets HTTP requests go without a claim for a while, because no broker has named the Kafka realm."""
        self._uncompared_until = time.monotonic() + ASK_AGAIN_S

    def claim(self, profile: Profile, *, sends_login: bool) -> str | None:
        """Returns what an HTTP request says of the Kafka login, or None if there is none to compare with."""
        if not profile.servers:
            return None
        if self.of_kafka is not None:
            return self.of_kafka or ROOT_WORD
        named = profile.named_realm
        if named and profile.mechanism == "OAUTHBEARER":
            return data_realm(named)  # The registry cannot be told a JWT's namespace.
        has_same_login = profile.has_one_login and (sends_login or profile.looks_like_root)
        if "/" in named and not has_same_login:
            return named
        if time.monotonic() < self._uncompared_until:
            return None
        return SAME_LOGIN if has_same_login else UNKNOWN
