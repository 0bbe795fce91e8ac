"""One broker that accepts every kind of login, and the files from which it learns whom to trust."""

from __future__ import annotations

import json
from pathlib import Path

from tests.conformance.bearer import put
from tests.conformance.client import Client, fresh
from tests.conformance.scram import SCRAM, scram_hash
from tests.conformance.web import Web
from tests.shipped.authority import Authority, Issued
from tests.shipped.broker import QUICK_DECOYS, ShippedBroker
from tests.shipped.client_certificates import ClientFiles
from tests.shipped.connection import Account, Connection
from tests.shipped.issuer import ScriptedIssuer
from tests.shipped.plugin_packages import write_package

SASL, MTLS, SASL_OVER_MTLS = "sasl_ssl", "ssl", "sasl_and_ssl"
PASSWORD = "Pass-word 42!"

_PROVIDER = f"""
from pathlib import Path
from rivven.plugins import Authenticated, Identity, Principal, Refused

class Staff:
    def look_up(self, name):
        return Identity(name) if Path(__file__).with_name(name).exists() else Refused("unknown")

    def check_password(self, name, password):
        return self.look_up(name) if password == {PASSWORD!r} else Refused("wrong")

class Badge:
    def __init__(self, context, credentials, entropy):
        pass

    def step(self, token, now_ms):
        return Authenticated(Principal("User", token.decode()))
"""

_START = """
import sys
sys.path.append({staff!r})
import rivven.features.rest.produce
rivven.features.rest.produce.ADMISSION_SECONDS = 0  # Every body counts as slow.
"""


class Site:
    def __init__(self, directory: Path, issuer: ScriptedIssuer) -> None:
        self.directory = directory
        self.root, self.clients, self.partners = Authority(), Authority("clients"), Authority("partners")
        self.without_crl = Authority("always trusted")
        self.ca = directory / "root.crt"
        self.ca.write_bytes(self.root.pem)
        self.always_denied = self.clients.issue("always-denied")
        self._revoked: list[Issued] = []
        self._lists = 0
        self.serve(self.root.issue())
        self.trust(self.clients, self.partners)
        self.publish_crl()
        self.deny("# nobody")
        self.write_users("kept", "removed")
        entry_points = "[rivven.password_providers]\nstaff = staff:Staff\n"
        entry_points += "[rivven.authenticators]\nBADGE = staff:Badge\n"
        self.staff = write_package(directory / "staff", "staff", _PROVIDER, entry_points)
        """The password provider knows a user for each file in this directory."""
        settings = {"connection.failed.authentication.delay.ms": 0}
        self.broker = ShippedBroker(directory / "broker", settings=settings, extra=self._config(issuer))
        self.broker.patch(_START.format(staff=str(self.staff)))

    def serve(self, leaf: Issued) -> None:
        for path in leaf.write(self.directory, "next"):
            path.replace(path.with_stem("leaf"))

    def trust(self, *authorities: Authority) -> None:
        put(
            self.directory / "clients.crt",
            "".join(each.pem.decode() for each in (*authorities, self.without_crl)),
        )

    def publish_crl(self, *revoked: Issued) -> None:
        self._revoked += revoked
        self._lists += 1
        crl = self.clients.crl(*self._revoked, begin=self._lists - 60)
        put(self.directory / "crl.pem", crl.decode())

    def deny(self, entry: str) -> None:
        put(self.directory / "denied", f"{entry}\n")

    def write_users(self, *names: str, **passwords: str) -> None:
        passwords |= dict.fromkeys(names, PASSWORD)
        users = {name: {"password_hash": scram_hash(each)} for name, each in passwords.items()}
        (self.directory / "users.new").touch(0o600)
        put(self.directory / "users.yaml", json.dumps({"users": users}))

    def files(self, issued: Issued) -> ClientFiles:
        return ClientFiles(*issued.write(self.directory / "issued", fresh()))

    def connection(self, listener: str = SASL, account: Account | None = None) -> Connection:
        return self.broker.connection(listener, account).with_ca(self.ca)

    def client(self, account: Account | None = None, mechanism: str = SCRAM[0]) -> Client:
        return Client(self.connection(SASL, account).with_mechanism(mechanism))

    @property
    def web(self) -> Web:
        """The Admin API, as the super user."""
        return Web(self.broker.admin_url(), self.ca).as_user(self.broker.admin)

    def port(self, name: str) -> int:
        addresses = self.broker.ready | self.broker.ready["listeners"]
        return int(addresses[name].rpartition(":")[2])

    def _config(self, issuer: ScriptedIssuer) -> dict[str, object]:
        here, local = self.directory, {"bind": "127.0.0.1:0"}
        pair = {"cert_path": f"{here}/leaf.crt", "key_path": f"{here}/leaf.key"}
        asking = {**pair, "ca_path": f"{here}/clients.crt", "crl_path": f"{here}/crl.pem"}
        required = {**asking, "client_auth": "required"}
        denied = f"sha256:{self.files(self.always_denied).fingerprint}"
        return {
            "listeners": [
                {
                    **local,
                    "name": SASL,
                    "protocol": "sasl_ssl",
                    "sasl": [*SCRAM, "PLAIN", "OAUTHBEARER", "BADGE"],
                },
                {**local, "name": MTLS, "protocol": "ssl", "tls": required},
                {
                    **local,
                    "name": SASL_OVER_MTLS,
                    "protocol": "sasl_ssl",
                    "sasl": SCRAM,
                    "tls": dict(required),
                },
            ],
            "server": {"tls": pair},
            "admin": {**local, "tls": {**asking, "client_auth": "optional"}},
            "rest": {**local, "enabled": True},
            "auth": {
                **QUICK_DECOYS["auth"],
                "users_file": f"{here}/users.yaml",
                "mtls_mapping": {"type": "common_name", "prefix": "x509:"},
                "mtls": {"denied": [denied], "denied_file": f"{here}/denied"},
                "password_provider": {"name": "staff", "prefix": "staff:", "recheck_secs": 1},
                "oidc": {"issuers": [issuer.settings(prefix="sso:")]},
            },
        }
