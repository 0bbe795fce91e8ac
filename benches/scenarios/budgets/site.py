"""A broker with every kind of login, and with every file that it reloads."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import yaml

from rivven.protocol.api import ApiKey
from rivven.protocol.messages import SaslHandshakeRequest
from rivven.types import Operation, ResourceType
from tests.conformance.bearer import LISTENER, MECHANISM, message
from tests.conformance.client import Client
from tests.conformance.web import web_of
from tests.conformance.wire import Closed, Refused
from tests.shipped.authority import Authority, Issued
from tests.shipped.broker import ShippedBroker
from tests.shipped.client_certificates import ClientFiles
from tests.shipped.connection import Account, Connection
from tests.shipped.issuer import ScriptedIssuer
from tests.shipped.pki import make_pki

BUSY, QUIET = "busy", "quiet"
"""Topics that everybody may use. Nobody writes to the second, so a fetch of it stays parked."""

CERTIFIED = "x509-"
"""The prefix of the principals that certificates name."""

CA, CRL, DENIED = "ca.crt", "crl.pem", "denied"
USERS, ISSUERS, ROLES, POLICIES = "users.yaml", "issuers.yaml", "roles.yaml", "policies/all.cedar"
ANY_POLICY = '@id("any") permit(principal == User::"nobody", action == Action::"Write", resource);\n'


class Site:
    """The broker, its files, and the ways to log in."""

    admin: Client

    def __init__(self, directory: Path, issuer: ScriptedIssuer) -> None:
        self.issuer, self.authority = issuer, Authority("clients")
        self._files = directory / "files"
        (self._files / POLICIES).parent.mkdir(parents=True)
        self.trust()
        self.trust_issuers(issuer)
        self.put(CRL, self.authority.crl().decode())
        self.put(DENIED, "# nobody\n")
        self.put(USERS, "users: {}\n")
        self.put(ROLES, "roles: {}\n")
        self.put(POLICIES, ANY_POLICY)
        settings = {"connection.failed.authentication.delay.ms": 0}
        self.broker = ShippedBroker(directory, settings=settings, extra=self._configuration(directory))

    def _configuration(self, directory: Path) -> dict[str, Any]:
        tls = {
            "cert_path": str(directory / "pki" / "server.crt"),
            "key_path": str(directory / "pki" / "server.key"),
            "ca_path": str(self._files / CA),
            "crl_path": str(self._files / CRL),
        }
        mtls = {"name": "ssl", "bind": "127.0.0.1:0", "protocol": "ssl"}
        return {
            "listeners": [
                LISTENER | {"sasl": [MECHANISM, "SCRAM-SHA-256", "PLAIN"]},
                mtls | {"tls": tls | {"client_auth": "required"}},
            ],
            "admin": {"bind": "127.0.0.1:0", "tls": tls | {"client_auth": "optional"}},
            "auth": {
                "users_file": str(self._files / USERS),
                "oidc": {"issuers_file": str(self._files / ISSUERS)},
                "mtls_mapping": {"type": "common_name", "prefix": CERTIFIED},
                "mtls": {"denied_file": str(self._files / DENIED)},
            },
            "authorization": {
                "authorizers": ["acl", "rbac", "cedar"],
                "super_users": ["User:admin"],
                "rbac": {"file": str(self._files / ROLES)},
                "cedar": {"policy_dir": str((self._files / POLICIES).parent)},
            },
        }

    def put(self, name: str, text: str) -> None:
        """Replace a file as configuration tools do: whole, by rename."""
        new = self._files / "new"
        new.touch(mode=0o600)
        new.write_text(text)
        new.replace(self._files / name)

    def trust(self, *more: Authority) -> None:
        self.put(CA, "".join(authority.pem.decode() for authority in (self.authority, *more)))

    def trust_issuers(self, *issuers: ScriptedIssuer) -> None:
        entries = [issuer.settings(prefix=f"issuer{number}-") for number, issuer in enumerate(issuers)]
        self.put(ISSUERS, yaml.safe_dump({"issuers": entries}))

    def ask(self, method: str, path: str, body: object = None) -> Any:
        """A request of the administrator that must succeed."""
        answer = web_of(self.broker).ask(method, path, body)
        assert answer.status < 300, answer
        return answer.json

    def certified(self, certificate: Issued) -> Connection:
        files = ClientFiles(*certificate.write(self.broker.directory / "clients", certificate.der[-8:].hex()))
        return self.broker.connection("ssl").with_certificate(files)

    def by_password(self, account: Account) -> Client:
        return self._admitted(lambda: Client(self.broker.connection(account=account)))

    def by_certificate(self, certificate: Issued) -> Client:
        connection = self.certified(certificate)
        return self._admitted(lambda: Client(connection))

    def by_token(self, token: str) -> Client:
        """With a JWT or an API token."""

        def log_in() -> Client:
            client = Client(self.broker.connection(), login=False)
            client.call(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism=MECHANISM))
            if refusal := client.token(message(token)):
                client.close()
                raise Closed(refusal)
            return client

        return self._admitted(log_in)

    def _admitted(self, log_in: Callable[[], Client]) -> Client:
        """Try until the broker has read the file that lets this client in."""

        def attempt() -> Client | None:
            with contextlib.suppress(Refused, Closed, OSError):
                client = log_in()
                client.metadata()
                return client
            return None

        return self.broker.until(attempt)


@contextlib.contextmanager
def running_site(directory: Path) -> Iterator[Site]:
    with ScriptedIssuer(make_pki(directory / "issuer")) as issuer:
        site = Site(directory, issuer)
        with site.broker, Client(site.broker.connection()) as site.admin:
            for topic in (BUSY, QUIET):
                site.admin.allow("*", Operation.ALL, ResourceType.TOPIC, site.admin.create_topic(topic))
            site.ask("GET", "/v1/whoami")  # The first request loads the Admin API.
            yield site
