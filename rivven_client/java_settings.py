"""Translates a client properties file, written for librdkafka or for Java, into librdkafka's settings.

Reads the stores and the other files that the settings name. Errors are ValueErrors that hold no secret.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from rivven_client.properties import LoginModule, Property, login_module, loose_login, properties
from rivven_shared.secret_text import password_in

STORE_BYTES_MAX = 16 << 20
"""The size limit of a key store or trust store, which stops a wrong path from filling memory.

A store with every public authority has 200 KB.
"""

_OF_LIBRDKAFKA = re.compile(
    r"sasl\.(username|password|mechanisms|oauthbearer\.(method|config|client\.(id|secret)))"
    r"|ssl\.((ca|certificate|crl)\..*|key\.(location|pem))|(enable\.(ssl|sasl)|https)\..*"
)
"""Matches the settings that only librdkafka has."""

_WITHOUT_EFFECT = (
    r"ssl\.(provider|(key|trust)manager\.algorithm|secure\.random\.implementation)|security\.providers"
    r"|sasl\.login\.(refresh|retry|connect|read)\..*|sasl\.kerberos\.ticket\..*"
    r"|sasl\.oauthbearer\.((clock|expected|jwks|header)\..*|scope\.claim\.name|jwt\.validator\.class)"
    r"|ssl\.(client\.auth|principal\..*|allow\..*)|sasl\.(enabled\.mechanisms|mechanism\..*|server\..*)"
    r"|security\.inter\.broker\.protocol"
)
"""Ignored settings: Java internals and broker settings. None affects trust or the login."""

_CLASSES = (
    r"ssl\.engine\.factory\.class|sasl\.((login|client)\.callback\.handler|login|oauthbearer\..*)\.class"
)
_OF_JAVA = re.compile(
    rf"{_WITHOUT_EFFECT}|{_CLASSES}|sasl\.jaas\.config|sasl\.oauthbearer\.client\.credentials\..*"
    r"|ssl\.(protocol|enabled\.protocols|truststore\.(type|location|password|certificates))"
    r"|ssl\.keystore\.(type|key|certificate\.chain)|config\.providers.*|.*serializer"
)
"""Matches the settings that only Java clients have."""

_OF_JAVA_APPLICATIONS = re.compile(
    r"(buffer\.memory|(send|receive)\.buffer\.bytes|max\.(block\.ms|request\.size|poll\.records)"
    r"|default\.api\.timeout\.ms|fetch\.max\.wait\.ms|exclude\.internal\.topics|metadata\.max\.idle\.ms"
    r"|socket\.connection\.setup\.timeout\.max\.ms|bootstrap\.controllers|application\.id"
    r"|.*\.class(es)?|.*\.serde"
    r"|(metrics?|partitioner|schema\.registry|basic\.auth|auto\.(include|register)|specific)\..*)=.*"
    r"|auto\.offset\.reset=(none|by_duration.*)|.*=org\.apache\.kafka\..*"
)
"""Matches lines that mark a file as Java's. In other files, librdkafka reports unknown names as typos."""

_CONNECTING = re.compile(
    r"bootstrap\.servers|client\.id|(security|sasl|ssl|admin|https|enable\.(ssl|sasl))\..*"
)
"""Matches the connection settings of a Java application's file. The other settings are ignored."""

_AGAINST_IDEMPOTENCE = ("acks", "retries", "max.in.flight.requests.per.connection")
"""The Java producer settings that are dropped in translation.

Some of their values only disable idempotence in Java, but would keep our idempotent librdkafka producers from
starting.
"""

_NEVER_QUOTED = re.compile(r"bootstrap\.servers|security\.protocol|ssl\.\w+store\.type|sasl\.mechanisms?")
_KNOWN_CLASSES = ("org.apache.kafka.", "io.strimzi.kafka.oauth.client.JaasClientOauthLoginCallbackHandler")
_VARIABLE = re.compile(r"\$\{([^}:]*):(?:([^}]*?):)?([^}]*)\}")
_STORE_TYPES = ("PEM", "PKCS12", "JKS")

_ONLY_TLS_1_3 = "PSK-AES256-GCM-SHA384"
"""A cipher list that disables TLS 1.2, as librdkafka has no version setting. The list applies only to TLS
1.2, and OpenSSL offers this cipher only with a pre-shared key."""

_OAUTH_OPTIONS = {
    "sasl.oauthbearer.client.id": ("clientId", "oauth.client.id"),
    "sasl.oauthbearer.client.secret": ("clientSecret", "oauth.client.secret"),
    "sasl.oauthbearer.scope": ("scope", "oauth.scope"),
    "sasl.oauthbearer.token.endpoint.url": ("oauth.token.endpoint.uri",),
}
"""Maps the options of an OAuth login module in `sasl.jaas.config`, in Kafka's and in Strimzi's spelling,
to librdkafka's settings."""


def settings_of(text: str, env: Mapping[str, str], read_text: Callable[[Path], str]) -> dict[str, str]:
    """Parses a properties text into librdkafka settings. Variables come from `env` and `read_text`."""
    found = {each.name: each for each in properties(text)}
    java = _is_for_java(found)
    # librdkafka knows no escapes, but a Java program that stores a file escapes the colon of every address.
    stored_by_java = "bootstrap.servers" in found and "\\:" in (found["bootstrap.servers"].written or "")
    escaped = stored_by_java or not any(map(_OF_LIBRDKAFKA.fullmatch, found))
    given = {}
    for name, each in found.items():
        if not name or (each.written is None and not (java and "." in name)):
            raise ValueError(f"line {each.line} is not of the form name=value")
        literal = not escaped and not _OF_JAVA.fullmatch(name)
        given[name] = (each.written or "").rstrip() if literal else each.unescaped()
        if _NEVER_QUOTED.fullmatch(name) and given[name].startswith(('"', "'")):
            raise ValueError(f"line {each.line}: quotes would be part of the value: remove them")
    if (jaas := found.get("sasl.jaas.config")) and login_module(jaas.unescaped()) is None:
        given[jaas.name] = jaas.written or ""  # Perhaps its quotes are escaped once, where Java wants twice.
    if escaped:
        given = {name: value for name, value in given.items() if name not in _AGAINST_IDEMPOTENCE}
    if java:
        given = {
            name: _expand_variables(name, given, env, read_text)
            for name in given
            if _CONNECTING.fullmatch(name)
        }
    return _translate_settings(given)


def _is_for_java(found: Mapping[str, Property]) -> bool:
    if any(map(_OF_JAVA.fullmatch, found)):
        return True
    if any(map(_OF_LIBRDKAFKA.fullmatch, found)):
        return False
    return any(
        each.written is None or _OF_JAVA_APPLICATIONS.fullmatch(f"{name}={each.written}")
        for name, each in found.items()
    )


def _expand_variables(
    name: str, given: Mapping[str, str], env: Mapping[str, str], read_text: Callable[[Path], str]
) -> str:
    """The value with `${provider:path:key}` replaced, as Kafka's three providers of settings do it."""
    providers = [each.strip() for each in given.get("config.providers", "").split(",")]

    def resolve_variable(variable: re.Match[str]) -> str:
        provider, path, key = variable[1], Path(variable[2] or ""), variable[3]
        if provider not in providers:
            return variable[0]
        kind = given.get(f"config.providers.{provider}.class", "").rpartition(".")[2]
        if kind == "DirectoryConfigProvider":
            return password_in(read_text(path / key), path / key)
        if kind == "FileConfigProvider":
            values = {each.name: each.unescaped() for each in properties(read_text(path))}
        elif kind == "EnvVarConfigProvider":
            values = dict(env)
        else:
            raise ValueError(f"{name}: the provider {provider} is Java code: write the value into the file")
        if key not in values:
            raise ValueError(f"{name}: there is no value for {variable[0]}")
        return values[key]

    return _VARIABLE.sub(resolve_variable, given[name])


def _translate_settings(given: Mapping[str, str]) -> dict[str, str]:
    settings = {
        name: value
        for name, value in given.items()
        if not _OF_JAVA.fullmatch(name)
        and name not in ("ssl.keystore.location", "ssl.keystore.password", "ssl.cipher.suites")
        and (value or not name.startswith(("ssl.", "sasl.")))
    }
    if (check := given.get("ssl.endpoint.identification.algorithm")) is not None:
        settings["ssl.endpoint.identification.algorithm"] = check.lower() or "none"
    protocol = given.get("security.protocol", "").upper()
    parts: Sequence[tuple[Callable[[Mapping[str, str]], dict[str, str]], bool]] = (
        (_trust_store_settings, "PLAINTEXT" not in protocol or "admin.url" in given),
        (_key_store_settings, "PLAINTEXT" not in protocol or "admin.url" in given),
        (_ciphers, "PLAINTEXT" not in protocol),
        (_login, protocol not in ("PLAINTEXT", "SSL")),
    )
    for part, needed in parts:
        try:
            settings |= part(given)
        except ValueError:
            if needed:  # Java ignores the settings that the security protocol does not use.
                raise
    return settings


def _refuse_java_classes(given: Mapping[str, str], prefix: str, remedy: str) -> None:
    for name, value in given.items():
        own = value and not value.startswith(_KNOWN_CLASSES)
        if own and name.startswith(prefix) and re.fullmatch(_CLASSES, name):
            raise ValueError(f"{name} names Java code, which cannot run here: {remedy}")


# -- TLS -----------------------------------------------------------------------------------------------------


def _trust_store_settings(given: Mapping[str, str], prefix: str = "ssl") -> dict[str, str]:
    _refuse_java_classes(given, "ssl.", "name a trust store and a key store instead")
    inline, location = given.get("ssl.truststore.certificates"), given.get("ssl.truststore.location")
    if not inline and not location:
        return {}
    if location and not inline and _store_type(given, "truststore") == "PEM":
        return {f"{prefix}.ca.location": location}
    from rivven_client.key_stores import read_trust_store

    with _store(given, "truststore", "certificates") as content:
        return {f"{prefix}.ca.pem": read_trust_store(content, given.get("ssl.truststore.password", ""))}


def _key_store_settings(given: Mapping[str, str]) -> dict[str, str]:
    key, chain = given.get("ssl.keystore.key"), given.get("ssl.keystore.certificate.chain")
    if bool(key) != bool(chain):
        raise ValueError("ssl.keystore.key and ssl.keystore.certificate.chain go together: give both")
    if not key and not given.get("ssl.keystore.location"):
        return {}
    from rivven_client.key_stores import read_key_store

    with _store(given, "keystore", "key", "certificate.chain") as content:
        found = read_key_store(
            content, given.get("ssl.keystore.password", ""), given.get("ssl.key.password", "")
        )
    return {"ssl.key.pem": found.key, "ssl.certificate.pem": found.chain}


def _store_type(given: Mapping[str, str], store: str) -> str:
    kind = given.get(f"ssl.{store}.type", "").upper() or "JKS"
    if kind not in _STORE_TYPES:
        raise ValueError(
            f"ssl.{store}.type must be PEM, PKCS12 or JKS: convert the store with `keytool -importkeystore`"
        )
    return kind


@contextmanager
def _store(given: Mapping[str, str], store: str, *inline: str) -> Iterator[bytes]:
    """Returns the content of a Java key store or trust store, from its file or from its `inline` settings.

    Errors name the setting to look at.
    """
    from rivven_client.key_stores import StoreError, WrongPassword

    _store_type(given, store)
    content = "".join(given.get(f"ssl.{store}.{name}", "") for name in inline).encode()
    location = given.get(f"ssl.{store}.location", "")
    where = f"ssl.{store}.{inline[0]}" if content else f"ssl.{store}.location: {location}"
    try:
        if not content:
            with open(location, "rb") as file:
                content = file.read(STORE_BYTES_MAX)
        yield content
    except OSError as error:
        raise ValueError(f"{where}: {error.strerror}") from None
    except WrongPassword:
        raise ValueError(f"{where}: ssl.{store}.password is missing or wrong") from None
    except StoreError as error:
        raise ValueError(f"{where}: {error}") from None


def _ciphers(given: Mapping[str, str]) -> dict[str, str]:
    versions = set(_split_list(given.get("ssl.enabled.protocols", ""))) or {"TLSv1.2", "TLSv1.3"}
    if not versions & {"TLSv1.2", "TLSv1.3"}:
        raise ValueError(
            "ssl.enabled.protocols must name TLSv1.2 or TLSv1.3: older versions are not supported"
        )
    if "TLSv1.2" not in versions:
        return {"ssl.cipher.suites": _ONLY_TLS_1_3}
    suites = given.get("ssl.cipher.suites", "")
    if not suites.startswith("TLS_") or ":" in suites:  # OpenSSL's own names
        return {"ssl.cipher.suites": suites} if suites else {}
    older = [_openssl_cipher_name(name) for name in _split_list(suites) if "_WITH_" in name]
    return {"ssl.cipher.suites": ":".join(older) or _ONLY_TLS_1_3}


def _openssl_cipher_name(suite: str) -> str:
    """Converts a cipher suite's IANA name to OpenSSL's, such as ECDHE-RSA-AES256-GCM-SHA384."""
    return re.sub(r"^TLS_(RSA_)?|WITH_|CBC_|(?<=AES)_|(?<=POLY1305)_SHA256", "", suite).replace("_", "-")


def _split_list(text: str) -> list[str]:
    return text.replace(",", " ").split()


# -- SASL ----------------------------------------------------------------------------------------------------


def _login(given: Mapping[str, str]) -> dict[str, str]:
    remedy = "log in with SCRAM, PLAIN, a client's id and secret at an identity provider, or a certificate"
    _refuse_java_classes(given, "sasl.", remedy)
    if not given.get("sasl.jaas.config"):
        return {}
    module = login_module(given["sasl.jaas.config"]) or loose_login(given["sasl.jaas.config"])
    if module is None:
        raise ValueError('sasl.jaas.config must be of the form CLASS required name="value" ...;')
    if module.name == "OAuthBearerLoginModule":
        return _oauth_settings(given, module)
    if module.options.get("tokenauth", "").lower() == "true":
        raise ValueError(
            "sasl.jaas.config: librdkafka cannot send tokenauth: "
            "use sasl.mechanism=PLAIN with the token's secret (rvn_...) as the password"
        )
    login = {
        f"sasl.{name}": module.options[name] for name in ("username", "password") if name in module.options
    }
    if not login and "sasl.username" not in given:
        raise ValueError(f"sasl.jaas.config names no username and password: {remedy}")
    return login


def _oauth_settings(given: Mapping[str, str], module: LoginModule) -> dict[str, str]:
    extensions = [
        f"{name.removeprefix('extension_')}={value}"
        for name, value in module.options.items()
        if name.startswith("extension_")
    ]
    found = {"sasl.oauthbearer.extensions": ",".join(extensions)} if extensions else {}
    if location := module.options.get("oauth.access.token.location"):  # Strimzi's name of a token file
        return found | {"sasl.oauthbearer.token.endpoint.url": Path(location).absolute().as_uri()}
    if given.get("sasl.oauthbearer.token.endpoint.url", "").startswith("file:"):
        return found
    found["sasl.oauthbearer.method"] = "oidc"
    for name, options in _OAUTH_OPTIONS.items():
        newer = name.replace(".client.", ".client.credentials.client.")
        values = (given.get(newer), given.get(name), *map(module.options.get, options))
        if value := next(filter(None, values), ""):
            found[name] = value
        elif name != "sasl.oauthbearer.scope":
            raise ValueError(
                "OAUTHBEARER needs sasl.oauthbearer.token.endpoint.url, "
                "and clientId and clientSecret in sasl.jaas.config"
            )
    if not found["sasl.oauthbearer.token.endpoint.url"].startswith(("https:", "http:")):
        raise ValueError(
            "sasl.oauthbearer.token.endpoint.url must be the https: address of an identity provider"
        )
    return found | _trust_store_settings(
        {name.removeprefix("oauth."): value for name, value in module.options.items()}, "https"
    )
