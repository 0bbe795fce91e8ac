"""Builds a `Profile` from a client's login arguments: a user, a token, OIDC or a certificate.

Without such arguments it uses the command line's profile, and then the environment. Connections are encrypted
unless the caller passes `tls=False`, or there are neither credentials nor a profile.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TypedDict

from rivven_client.profile import NoProfile, Profile, ProfileError, find_profile, stored_profile

JwtSource = Callable[[], tuple[str, float]]
"""An application's callback that returns a JWT and its expiry in seconds since 1970.

It is called again before the expiry, on any thread that runs the client.
"""


@dataclass(frozen=True, slots=True)
class TLS:
    """PEM files for encrypted connections: the authority to trust instead of the system's, and the client's
    own certificate. They are read again when they change."""

    ca: str | Path | None = None
    cert: str | Path | None = None
    key: str | Path | None = None
    key_password: str | None = field(default=None, repr=False)


@dataclass(frozen=True, slots=True)
class OIDC:
    """The settings for logging in with tokens from an OIDC identity provider, by the client credentials
    grant."""

    token_url: str
    client_id: str
    client_secret: str = field(repr=False)
    scope: str = ""
    ca: str | Path | None = None
    """The authority of the provider's certificate, where the system does not know it."""


class Login(TypedDict, total=False):
    """The connection and login arguments that every client class accepts."""

    servers: str | Sequence[str]
    """The bootstrap servers, as host:port."""
    auth: tuple[str, str]
    """User and password, by SCRAM."""
    token: str
    """An API token, `rvn_...`. The listener must offer PLAIN, by its `sasl` or by `auth.mechanism`."""
    token_file: str | Path
    """A file with a JWT that another program renews, such as the token of a pod's service account."""
    oidc: OIDC | JwtSource
    """The settings of an identity provider, or a function that returns a JWT and its expiry."""
    tls: TLS | bool
    """The CA and client certificate files, or False for unencrypted connections."""
    profile: str
    """The name of a command-line profile, which supplies the servers, login and TLS settings."""
    given: Profile
    """A profile that the program has found already, for example with `find_profile`."""
    admin_url: str
    """The URL of the Admin API, as https://HOST:PORT.

    It is needed for the calls that Kafka's protocol does not have.
    """
    admin_ca: str | Path
    """The CA of the Admin API's certificate, if it differs from the CA in `tls`."""
    tenant: str
    """Act in the whole of the login's tenant, for example to make a role that holds in all its namespaces."""
    namespace: str
    """Act in this namespace of the login's tenant: `dev` or `acme/dev`."""


_WAYS = ("auth", "token", "token_file", "oidc")


def profile_for(login: Login, env: Mapping[str, str] | None = None) -> Profile:
    """Returns the client profile, with all connection settings, for a client's login arguments.

    Raises ProfileError.
    """
    env = os.environ if env is None else env
    if "given" in login:
        if others := sorted({*_WAYS, "tls", "profile", "servers"} & login.keys()):
            raise ProfileError(
                f"the argument `given` already holds all connection settings: leave out {others[0]}"
            )
        found = login["given"]
    else:
        found = _from_arguments(login) if {*_WAYS, "tls"} & login.keys() else _from_stored_profile(login, env)
    found = found.in_realm(login.get("tenant"), login.get("namespace"))
    if "admin_ca" in login:
        found = replace(found, admin_ca=str(Path(login["admin_ca"]).expanduser()))
    return found if login.get("admin_url") is None else replace(found, admin_url=login["admin_url"])


def _from_stored_profile(login: Login, env: Mapping[str, str]) -> Profile:
    name = login.get("profile") or env.get("RIVVEN_PROFILE")
    keys = ("SERVERS", "USER", "TOKEN", "TOKEN_FILE", "CA", "CERT", "TLS")
    in_environment = any(f"RIVVEN_{key}" in env for key in keys)
    if in_environment and stored_profile(None, name, env, Path()) is None:
        return profile_for(_login_from_environment(env) | login)
    try:
        return find_profile(profile=name, servers=_servers(login), env=env)
    except NoProfile as error:
        raise NoProfile(f"{error}: give servers= or profile=, or set RIVVEN_SERVERS") from None


def _login_from_environment(env: Mapping[str, str]) -> Login:
    """Reads a client's login arguments from these environment variables:

    RIVVEN_SERVERS; RIVVEN_USER and RIVVEN_PASSWORD, RIVVEN_TOKEN or RIVVEN_TOKEN_FILE; RIVVEN_CA, RIVVEN_CERT
    and RIVVEN_KEY, or RIVVEN_TLS=off for unencrypted connections; RIVVEN_ADMIN_URL.
    """
    ca, cert, key = (env.get(f"RIVVEN_{name}") for name in ("CA", "CERT", "KEY"))
    encrypted = env.get("RIVVEN_TLS", "on").lower() not in ("off", "no", "false", "0")
    if (ca or cert or key) and not encrypted:
        raise ProfileError(
            "RIVVEN_TLS is off, but a TLS certificate or key file is set: unset one or the other"
        )
    found = Login(
        servers=env.get("RIVVEN_SERVERS", ""), tls=TLS(ca, cert, key) if ca or cert or key else encrypted
    )
    if "RIVVEN_USER" in env:
        found["auth"] = env["RIVVEN_USER"], env.get("RIVVEN_PASSWORD", "")
    if "RIVVEN_TOKEN" in env:
        found["token"] = env["RIVVEN_TOKEN"]
    if "RIVVEN_TOKEN_FILE" in env:
        found["token_file"] = env["RIVVEN_TOKEN_FILE"]
    if "RIVVEN_ADMIN_URL" in env:
        found["admin_url"] = env["RIVVEN_ADMIN_URL"]
    return found


def _from_arguments(login: Login) -> Profile:
    """Makes a profile from login arguments. Raises ProfileError."""
    ways = [name for name in _WAYS if name in login]
    if len(ways) > 1:
        raise ProfileError(f"{' and '.join(ways)} are two ways to log in: give one")
    if "profile" in login:
        raise ProfileError("`profile` cannot be combined with other login arguments")
    if not _servers(login):
        raise ProfileError("servers is missing: host:port of the broker")
    tls = login.get("tls", True)
    settings = {"bootstrap.servers": _servers(login) or ""} | (
        _tls_settings(tls) if isinstance(tls, TLS) else {}
    )
    if "auth" in login:
        user, password = login["auth"]
        settings |= {"sasl.mechanism": "SCRAM-SHA-256", "sasl.username": user, "sasl.password": password}
    elif "token" in login:
        settings |= {"sasl.mechanism": "PLAIN", "sasl.username": "token", "sasl.password": login["token"]}
    elif "oidc" in login:
        settings |= _oidc_settings(login["oidc"])
    elif "token_file" in login:
        settings["sasl.mechanism"] = "OAUTHBEARER"
    # SCRAM never sends the password itself, so it is the only login that may go without TLS.
    if tls is False and ways and "auth" not in login:
        raise ProfileError(
            "a token is sent in clear text, so its connection must be encrypted: remove tls=False"
        )
    protocol = "PLAINTEXT" if tls is False else "SSL"
    settings["security.protocol"] = f"SASL_{protocol}" if ways else protocol
    source = login.get("oidc")
    return Profile(
        "given",
        settings,
        admin_token=login.get("token", ""),
        jwt_source=None if source is None or isinstance(source, OIDC) else source,
        token_file=str(Path(login["token_file"]).expanduser().absolute()) if "token_file" in login else "",
    )


def _servers(login: Login) -> str | None:
    servers = login.get("servers")
    return servers if servers is None or isinstance(servers, str) else ",".join(servers)


def _oidc_settings(oidc: OIDC | JwtSource) -> dict[str, str]:
    found = {"sasl.mechanism": "OAUTHBEARER"}
    if isinstance(oidc, OIDC):
        found |= {
            "sasl.oauthbearer.method": "oidc",
            "sasl.oauthbearer.token.endpoint.url": oidc.token_url,
            "sasl.oauthbearer.client.id": oidc.client_id,
            "sasl.oauthbearer.client.secret": oidc.client_secret,
        }
        if oidc.scope:
            found["sasl.oauthbearer.scope"] = oidc.scope
        if oidc.ca is not None:
            found["https.ca.location"] = str(oidc.ca)
    return found


def _tls_settings(tls: TLS) -> dict[str, str]:
    if (tls.cert is None) != (tls.key is None):
        raise ProfileError("a certificate and its key go together: give cert and key")
    files = {"ssl.ca.location": tls.ca, "ssl.certificate.location": tls.cert, "ssl.key.location": tls.key}
    found = {name: str(Path(file).expanduser()) for name, file in files.items() if file is not None}
    return found | ({} if tls.key_password is None else {"ssl.key.password": tls.key_password})
