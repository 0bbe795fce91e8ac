"""Converts a profile to the configuration of other Kafka clients."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from importlib import import_module
from typing import Any

from rivven_client.credentials import TLS
from rivven_client.profile import Profile, ProfileError
from rivven_client.tls_handshake import tls_context
from rivven_shared.token_text import PREFIX

_REGISTRY = "confluent-registry"
_TLS_FILES = ("ssl.ca.location", "ssl.certificate.location", "ssl.key.location", "ssl.key.password")


def settings_for(client: str, profile: Profile) -> dict[str, Any]:
    """The settings with which `client` connects as `profile` says: rivven, for the classes of this package,
    confluent, aiokafka, kafka-python or java.

    faststream (on aiokafka) and faststream-confluent are the arguments of FastStream's two `KafkaBroker`.
    confluent-registry is the argument of confluent-kafka's `SchemaRegistryClient`.

    Raises ProfileError for another client, and for a profile that has what this one cannot do.
    """
    if client == _REGISTRY:
        return _registry_settings(profile)
    if client not in _CLIENTS:
        raise ProfileError(
            f"no client {client!r} is known; the known clients are: {', '.join([*_CLIENTS, _REGISTRY])}"
        )
    if not profile.token_file:
        return _CLIENTS[client](profile.settings)
    if client == "rivven":
        return {"given": profile}
    if client != "confluent":
        raise ProfileError(
            f"{client}: a token file cannot be translated for this client, and needs that client's own "
            "settings"
        )
    return profile.librdkafka()


def _registry_settings(profile: Profile) -> dict[str, Any]:
    urls = [url.strip().rstrip("/") + "/registry" for url in profile.admin_url.split(",") if url.strip()]
    if not urls:
        raise ProfileError(f"{_REGISTRY}: the profile has no admin.url, where the registry is")
    found = {"url": ",".join(urls)}
    if not all(url.startswith("https:") for url in urls):
        return found  # Secrets go over TLS only.
    settings = profile.settings
    if "ssl.keystore.location" in settings or any(name.endswith(".pem") for name in settings):
        raise ProfileError(f"{_REGISTRY}: this client takes certificates from PEM files only")
    found |= {name: settings[name] for name in _TLS_FILES if name in settings}
    if profile.admin_ca:
        found["ssl.ca.location"] = profile.admin_ca
    if token := profile.admin_token or profile.login_token:
        found["basic.auth.user.info"] = f"token:{token}"
    elif "sasl.password" in settings:
        found["basic.auth.user.info"] = f"{settings.get('sasl.username', '')}:{settings['sasl.password']}"
    elif _protocol(settings).startswith("SASL_"):
        raise ProfileError(f"{_REGISTRY}: a login by JWT needs that client's own settings, bearer.auth.*")
    return found


def _librdkafka_settings(settings: Mapping[str, str]) -> dict[str, Any]:
    return dict(settings)


def _rivven_arguments(settings: Mapping[str, str]) -> dict[str, Any]:
    """Converts a profile to the login arguments of this package's `Producer`, `Consumer` and other clients
    (`credentials.Login`)."""
    found: dict[str, Any] = {"servers": settings.get("bootstrap.servers", ""), "tls": False}
    if _protocol(settings).endswith("SSL"):
        if any(name.endswith(".pem") for name in settings):
            raise ProfileError(
                "rivven: key and trust stores need a profile: see `rivven profile create --from`"
            )
        found["tls"] = TLS(*map(settings.get, _TLS_FILES))
    if _protocol(settings).startswith("SASL_"):
        mechanism = settings.get("sasl.mechanism", settings.get("sasl.mechanisms", ""))
        password = settings.get("sasl.password", "")
        if mechanism == "PLAIN" and password.startswith(PREFIX):
            found["token"] = password
        elif mechanism.startswith("SCRAM"):
            found["auth"] = settings.get("sasl.username", ""), password
        else:
            raise ProfileError(f"rivven: logins by {mechanism} need a profile: pass profile=...")
    return found


def _python_client_arguments(settings: Mapping[str, str]) -> dict[str, Any]:
    """Converts a profile to the connection arguments that aiokafka and kafka-python have in common."""
    found: dict[str, Any] = {
        "bootstrap_servers": settings.get("bootstrap.servers", ""),
        "security_protocol": _protocol(settings),
    }
    if _protocol(settings).startswith("SASL_"):
        found |= {
            "sasl_mechanism": settings.get("sasl.mechanism", settings.get("sasl.mechanisms", "")),
            "sasl_plain_username": settings.get("sasl.username", ""),
            "sasl_plain_password": settings.get("sasl.password", ""),
        }
    if _protocol(settings).endswith("SSL"):
        found["ssl_context"] = tls_context(settings)
    return found


def _faststream_arguments(settings: Mapping[str, str]) -> dict[str, Any]:
    """The arguments of `faststream.kafka.KafkaBroker`, which takes logins and TLS as an object of its own."""
    try:
        security = import_module("faststream.security")
    except ImportError as error:
        raise ProfileError(f"faststream: cannot be imported here: {error}") from None
    given = _python_client_arguments(settings)
    made = {"ssl_context": given.get("ssl_context")}
    mechanism = given.get("sasl_mechanism")
    if mechanism is not None:
        if mechanism not in _OF_FASTSTREAM:
            raise ProfileError(
                f"faststream: no login by {mechanism!r} is known; use {', '.join(_OF_FASTSTREAM)}"
            )
        made |= {"username": given["sasl_plain_username"], "password": given["sasl_plain_password"]}
    login = getattr(security, _OF_FASTSTREAM.get(mechanism or "", "BaseSecurity"))
    return {"bootstrap_servers": given["bootstrap_servers"], "security": login(**made)}


def _faststream_confluent_arguments(settings: Mapping[str, str]) -> dict[str, Any]:
    """The arguments of `faststream.confluent.KafkaBroker`, which hands `config` to librdkafka."""
    config = dict(settings)
    return {"bootstrap_servers": config.pop("bootstrap.servers", ""), "config": config}


def _java_settings(settings: Mapping[str, str]) -> dict[str, Any]:
    found = {
        "bootstrap.servers": settings.get("bootstrap.servers", ""),
        "security.protocol": _protocol(settings),
    }
    if _protocol(settings).startswith("SASL_"):
        mechanism = settings.get("sasl.mechanism", settings.get("sasl.mechanisms", ""))
        module = "scram.Scram" if mechanism.startswith("SCRAM") else "plain.Plain"
        name, password = (_quoted(settings.get(key, "")) for key in ("sasl.username", "sasl.password"))
        found["sasl.mechanism"] = mechanism
        found["sasl.jaas.config"] = (
            f"org.apache.kafka.common.security.{module}LoginModule required "
            f"username={name} password={password};"
        )
    if "ssl.ca.location" in settings:
        found |= {"ssl.truststore.type": "PEM", "ssl.truststore.location": settings["ssl.ca.location"]}
    elif "ssl.ca.pem" in settings:
        found |= {"ssl.truststore.type": "PEM", "ssl.truststore.certificates": settings["ssl.ca.pem"]}
    if settings.keys() & {"ssl.certificate.location", "ssl.certificate.pem"}:
        raise ProfileError("java: a client certificate needs a keystore of its own with key and certificate")
    return found


def _protocol(settings: Mapping[str, str]) -> str:
    return settings.get("security.protocol", "PLAINTEXT").upper()


def _quoted(text: str) -> str:
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'


_OF_FASTSTREAM = {
    "PLAIN": "SASLPlaintext",
    "SCRAM-SHA-256": "SASLScram256",
    "SCRAM-SHA-512": "SASLScram512",
}
"""FastStream's security classes by SASL mechanism."""

_CLIENTS: dict[str, Callable[[Mapping[str, str]], dict[str, Any]]] = {
    "rivven": _rivven_arguments,
    "confluent": _librdkafka_settings,
    "aiokafka": _python_client_arguments,
    "kafka-python": _python_client_arguments,
    "java": _java_settings,
    "faststream": _faststream_arguments,
    "faststream-confluent": _faststream_confluent_arguments,
}
