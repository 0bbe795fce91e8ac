"""Removes secrets from log lines, as a last defence in case one is logged by mistake.

This module is pure. It hides the values of fields with sensitive names, and any text that looks like a
password assignment, a private key, a stored verifier, a SCRAM proof, a token, or a URL's login or query.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping

from rivven.text import HIDDEN, hide_known_secrets, hide_secrets, truncate_text

TEXT_CHARACTERS_MAX = 8192  # of one message or field: a client must not be able to fill the log with one name

_SECRET_NAMES = re.compile(
    r"passw(or)?d|passphrase|secret|token|credential|private_?key|salted|stored_?key|server_?key|proof|authorization"
    r"|sasl_?data|auth_?bytes",
    re.IGNORECASE,
)
_REFERENCE = r"(?<=: )(?:file|env):[^\s=]{1,1024}:(?=\s)"
"""A reference to a secret in an error about it, as in `cluster.secret: file:/etc/secret: No such file`.
One with `=` may be the secret itself, in base64.
"""


def _without_value(found: re.Match[str]) -> str:
    return found[0] if found["name"] is None else found["name"] + HIDDEN


_PATTERNS: tuple[tuple[re.Pattern[str], str | Callable[[re.Match[str]], str]], ...] = (
    (
        re.compile(r"-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(-----END [A-Z ]*PRIVATE KEY-----|\Z)", re.DOTALL),
        HIDDEN,
    ),
    (re.compile(r"\$scram-sha-(256|512)\$\S+", re.IGNORECASE), HIDDEN),
    (
        re.compile(
            rf"(?i){_REFERENCE}|"
            r"(?P<name>(?:passw(?:or)?d|passphrase|secret|api[_-]?key)[\"']?\s{0,8}[=:]\s{0,8})"
            rf"(?!{_REFERENCE})"
            r"(\"(?:[^\"\\]|\\.)*\"|'(?:[^'\\]|\\.)*'|[^\s,;)}\]]+)"
        ),
        _without_value,
    ),
    (re.compile(r"(?i)\b(bearer|basic)\s{1,8}[A-Za-z0-9+/=._~-]{8,}"), rf"\1 {HIDDEN}"),
    (
        re.compile(r"(\bc=[A-Za-z0-9+/=]{1,64},r=[^,\s]{1,512},p=)[A-Za-z0-9+/=]+"),
        rf"\1{HIDDEN}",
    ),  # SCRAM proof
    (re.compile(r"://[^\s/]+@"), f"://{HIDDEN}@"),
    # A URL's query may have an API key or a signature. Some libraries print it without the host.
    (re.compile(r"(://[^\s?]{1,256}+)\?\S+"), rf"\1?{HIDDEN}"),
    (re.compile(r"\?[\w%.-]{1,64}=\S+"), f"?{HIDDEN}"),
)
"""Patterns of secrets. Repetitions before a match are bounded, so untrusted text costs linear time."""


def redact_text(text: str) -> str:
    """The text without what looks like a secret, at most TEXT_CHARACTERS_MAX long."""
    text = hide_known_secrets(text)
    if len(text) > TEXT_CHARACTERS_MAX:
        text = truncate_text(text, TEXT_CHARACTERS_MAX) + "..."
    for pattern, replacement in _PATTERNS:
        text = pattern.sub(replacement, text)
    return hide_secrets(text)


def redact_fields(fields: Mapping[str, object]) -> dict[str, object]:
    """The fields, with values hidden where the name is sensitive, and other texts redacted."""
    return {
        name: HIDDEN if _SECRET_NAMES.search(name) else _redact_value(value) for name, value in fields.items()
    }


_PLUGIN_SECTIONS = ("options", "settings", "mechanism_settings", "authorizer_settings")


def redact_settings(value: object, key: str = "") -> object:
    """A plug-in's validated settings for the operator. Its author may have declared a secret as a text."""
    if isinstance(value, Mapping):
        return {name: redact_settings(inner, str(name)) for name, inner in value.items()}
    if isinstance(value, list):
        return [redact_settings(inner, key) for inner in value]
    if not isinstance(value, str) or not value or re.fullmatch(r"(file|env):[^=]+", value):
        return value
    return HIDDEN if _SECRET_NAMES.search(key) or key.endswith("key") else redact_text(value)


def redact_configuration(value: object, key: str = "") -> object:
    """A dump of the configuration for others. Its secrets are references already, except in plug-ins'
    settings, in URLs, and in Vault's `role_id`, which may be all that a login needs."""
    if isinstance(value, Mapping):
        if key in _PLUGIN_SECTIONS:
            return dict.fromkeys(value, HIDDEN)
        return {name: redact_configuration(inner, name) for name, inner in value.items()}
    if isinstance(value, list):
        return [redact_configuration(inner) for inner in value]
    return HIDDEN if value and key == "role_id" else _redact_value(value)


def _redact_value(value: object) -> object:
    if value is None or isinstance(value, bool | int | float):
        return value
    if isinstance(value, Mapping):
        return redact_fields({str(key): inner for key, inner in value.items()})
    return redact_text(str(value))
