"""Whether a client has a connection to any broker, and for how long it has had none.

librdkafka tells of connections that fail, but not of those that succeed. So an error only raises a suspicion,
and a request for metadata confirms or ends it. While a broker answers probes (see `broker_probe`), the client
waits longer: its login may just be slow.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from rivven_client.broker_probe import PROBE_AFTER_S, BrokerProbe
from rivven_client.gevent_support import call_blocking

if TYPE_CHECKING:
    from confluent_kafka import Consumer, Producer

FIRST_CONTACT_S = 5.0
"""How long a client that has never reached a broker waits. Its address or TLS settings may be wrong."""

RESTART_S = 10.0
"""How long a client waits for brokers that it has reached before. A restart takes less."""

SLOW_LOGIN_S = 20.0
"""How much longer a client waits while a broker answers probes. It logs in at two addresses in turn."""

ASK_S = 0.5


class Outage:
    """Tracks for how long one client has had no connection to any broker. Threads may share it."""

    def __init__(self, broker_probe: BrokerProbe) -> None:
        self._broker_probe = broker_probe
        self.refused = False
        """Whether a broker has refused the login, so that its answers are no reason to wait longer."""
        self.awaits_keys = False
        """Whether a broker has hung up because it cannot check the JWT yet, as is usual after its start."""
        self.since: float | None = None
        """When the suspected outage began, or None while a broker is connected."""
        self._confirmed = 0.0
        self._reached = False
        self._patience_s = FIRST_CONTACT_S, RESTART_S
        self._slow_login_s = SLOW_LOGIN_S

    def set_tolerance(self, always_s: float | None, once_reached_s: float | None = None) -> None:
        """Sets for how long the client tolerates having no broker connection, instead of the default."""
        if always_s is not None:
            self._patience_s = always_s, always_s
            self._slow_login_s = 0.0
        elif once_reached_s is not None:
            self._patience_s = FIRST_CONTACT_S, once_reached_s

    @property
    def patience_s(self) -> float:
        """For how many seconds the client tolerates having no broker connection before it fails."""
        return self._patience_s[self._reached]

    @property
    def is_confirmed(self) -> bool:
        """Whether the outage is confirmed: a metadata request has waited its full time without getting a
        connection."""
        since = self.since
        return since is not None and self._confirmed - since >= 0.9 * ASK_S

    def suspect(self) -> None:
        """Note that there may be no connection to any broker."""
        if self.since is None:
            self.since = time.monotonic()

    def note_disconnect(self) -> None:
        """Notes that an established connection was lost, which starts a suspected outage."""
        self._reached, self.since = True, time.monotonic()

    def end(self) -> None:
        """Ends the outage, because a broker is connected."""
        self._reached, self.since, self.awaits_keys = True, None, False

    def ask(self, client: Consumer | Producer, topic: str | None, wait_s: float = ASK_S) -> bool:
        """Sends a metadata request to test for an outage.

        Returns whether any broker was connected within `wait_s`.
        """
        from confluent_kafka import KafkaError, KafkaException

        began = time.monotonic()
        try:
            # A bootstrap response does not count: the brokers may advertise addresses that do not work.
            connected: bool = call_blocking(client.list_topics, topic, timeout=wait_s).orig_broker_id >= 0
        except KafkaException as raised:
            # Only a wait that ran to its end shows that there was no connection all the time.
            whole = time.monotonic() - began >= 0.9 * wait_s
            connected = not (whole and raised.args[0].code() == KafkaError._TRANSPORT)
        if connected:
            self.end()
        else:
            self.suspect()
            self._confirmed = time.monotonic()
            if self._confirmed - (self.since or self._confirmed) > PROBE_AFTER_S:
                self._broker_probe.start_probes()
        return connected

    def has_lasted_too_long(self, waiting_since: float) -> bool:
        """Whether the outage has lasted too long for a caller that waits since `waiting_since`."""
        since = self.since
        if since is None:
            return False
        overdue_s = self._confirmed - max(since, waiting_since) - self.patience_s
        if not self.refused and (self.awaits_keys or self._broker_probe.is_worth_waiting()):
            return overdue_s > self._slow_login_s
        return overdue_s > 0
