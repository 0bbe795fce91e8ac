"""Rewords the errors of librdkafka, OpenSSL and the operating system. Pure.

The texts of Kafka's error codes stay, because the manual and other clients use them too.
"""

from __future__ import annotations

import re

CLOSED_BY_BROKER = "the broker closed the connection"

_OF_LIBRDKAFKA = (
    (r" \(after \d+ms in state [A-Z_]+(?:, \d+ identical error\(s\) suppressed)?\)", ""),
    (r"(?:\b(?:sasl_)?(?:ssl|plaintext)://)?(?<![\w.-])([\w.:\[\]-]+:\d+)/(?:bootstrap|\d+): ", r"\1: "),
    (r"\b(?:Group|Txn)Coordinator(?:/\d+)?: |SASL authentication error: ", ""),
    (r"\bFindCoordinator response error: ", ""),
    (r"\bSubscribed topic not available: |\bUnknown \w+ config name: (?=\S+ is not a )", ""),
    (
        r"Failed to acquire idempotence PID from broker \S+ (?:Broker: )?Cluster authorization failed",
        "authorization failed: this user may not produce to any topic",
    ),
    (r"Failed to acquire \w+ PID from broker \S+ ", "the producer cannot start: "),
    (r"\b[A-Z]+ worker (?:coordinator request failed|failed to parse response): ", ""),
    (r"Failed to create (?:admin client|producer|(?:share )?consumer): ", ""),
    (r"Connect to ipv[46]#\S+ failed: ", ""),
    (r"Failed to resolve '[^']*': [^;]*", "the host name is not known"),
    (
        r"(?:Receive failed: )?Invalid response size .*?max\.bytes",
        "this port does not speak Kafka's protocol",
    ),
    (
        r"SSL handshake failed: .*certificate verify failed.*",
        "the broker is not trusted (certificate verify failed)",
    ),
    (r"(?:SSL handshake failed|Receive failed|Send failed|Disconnected): ", ""),
    (r"(?:\S+\.c:\d+:\S* ?)?error:[0-9A-F]{8}:[^:]*:[^:]*:|: SSL alert number \d+", ""),
    (r"(?:tlsv13?|sslv3|ssl/tls) alert", "the broker ended TLS with the alert"),
    (r"(?:SSL )?connection (?:closed|reset) by peer[^;]*", CLOSED_BY_BROKER),
    (
        r"Failed while waiting for [\w ]+: Local: Timed out|Local: Timed out(?: in queue)?",
        "the request timed out",
    ),
    (r"Local: Broker (?:transport failure|handle destroyed[\w ]*)", "the connection to the broker was lost"),
    (r"Local: Unknown (partition|topic)", r"there is no such \1"),
    (r"Local: Message timed out", "the record timed out before a broker acknowledged it"),
    (r"Local: Queue full", "too many records are waiting to be sent"),
    (r'No such configuration property: "([^"]*)"', r"there is no setting \1"),
    (r'[Cc]onfiguration property "([^"]*)"', r"\1"),
    (r"(?:^|(?<=: )|(?<=\())(?:Broker|Local): ", ""),
)
_OF_THE_SYSTEM = (
    (r"\[Errno -?\d+\] ([^:']+): '([^']*)'(?! ->)", r"\2: \1"),
    (r"\[Errno -?\d+\] |\[(?:SSL|X509)(?:: [A-Z0-9_]+)?\] | \(_ssl\.c:\d+\)|_ssl\.c:\d+: ", ""),
    (r"\bPEM lib\b", "a certificate or key is not in PEM format"),
)


def from_librdkafka(text: str) -> str:
    """Returns librdkafka's error without its states, its threads' names and OpenSSL's codes."""
    return _reworded(text, _OF_LIBRDKAFKA)


def from_system(text: str) -> str:
    """Returns a text that may quote an OSError or SSLError, without error numbers and source lines."""
    return _reworded(text, _OF_THE_SYSTEM)


def _reworded(text: str, table: tuple[tuple[str, str], ...]) -> str:
    for theirs, ours in table:
        text = re.sub(theirs, ours, text)
    return text
