"""One broker that accepts every kind of login, and the files from which it learns whom to trust."""

from __future__ import annotations

import json
import pickle
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from rivven.rights.authorizer import Subject
from tests.conformance.bearer import put
from tests.conformance.client import Client, fresh
from tests.conformance.scram import SCRAM, scram_hash
from tests.conformance.web import Web
from tests.shipped.authority import DAY_S, Authority, Issued, Listed
from tests.shipped.broker import QUICK_DECOYS, ShippedBroker
from tests.shipped.client_certificates import ClientFiles
from tests.shipped.connection import Account, Connection
from tests.shipped.issuer import ScriptedIssuer
from tests.shipped.plugin_packages import write_package

SASL, MTLS, SASL_OVER_MTLS = "sasl_ssl", "ssl", "sasl_and_ssl"
PASSWORD = "Pass-word 42!"
OBSERVED = "observed"
"""The broker records each subject that it authorizes for this topic."""

PROXY, CLIENT_HOST, OUTSIDER = "127.0.0.2", "127.0.0.3", "127.0.0.4"
"""Only the broker's allowlist has `CLIENT_HOST`, and only the listeners' own lists have `OUTSIDER`."""

_PROVIDER = f"""
from pathlib import Path
from rivven.plugins import Authenticated, Identity, Principal, Refused

class Staff:
    def look_up(self, name):
        try:
            return Identity(name, groups=tuple(Path(__file__).with_name(name).read_text().split()))
        except FileNotFoundError:
            return Refused("unknown")

    def check_password(self, name, password):
        return self.look_up(name) if password == {PASSWORD!r} else Refused("wrong")

class Badge:
    def __init__(self, context, credentials, entropy):
        pass

    def step(self, token, now_ms):
        return Authenticated(Principal("User", token.decode()))
"""

_START = """
import os, pickle, sys
sys.path.append({staff!r})
import rivven.features.rest.produce
rivven.features.rest.produce.ADMISSION_SECONDS = 0  # Every body counts as slow.

from rivven.identity.providers.provider_rechecks import ProviderRechecks
from rivven.rights.authorizer_chain import AuthorizerChain

async def check_all(self, original=ProviderRechecks.check_all):
    if os.path.exists({rounds!r}):
        await original(self)

def decide(self, subject, action, original=AuthorizerChain.decide):
    if action.resource_name == {observed!r}:
        with open({subjects!r}, "a") as file:
            print(pickle.dumps(subject).hex(), file=file)
    return original(self, subject, action)

ProviderRechecks.check_all, AuthorizerChain.decide = check_all, decide
"""


class Site:
    def __init__(self, directory: Path, issuer: ScriptedIssuer) -> None:
        self.directory = directory
        self.root, self.clients, self.partners = Authority(), Authority("clients"), Authority("partners")
        self.without_crl = Authority("always trusted")
        self.ca = directory / "root.crt"
        self.ca.write_bytes(self.root.pem)
        self.always_denied = self.clients.issue("always-denied")
        self._revoked: list[Listed] = []
        self._lists = 0
        self.serve(self.root.issue())
        self.trust(self.clients, self.partners)
        self.publish_crl()
        self.deny("# nobody")
        self.write_users("kept", "removed")
        entry_points = "[rivven.password_providers]\nstaff = staff:Staff\n"
        entry_points += "[rivven.authenticators]\nBADGE = staff:Badge\n"
        self.staff = write_package(directory / "staff", "staff", _PROVIDER, entry_points)
        """The password provider knows a user for each file in this directory, which lists its groups."""
        settings = {
            "connection.failed.authentication.delay.ms": 0,
            "connections.max.reauth.ms": 3_600_000,
            "sasl.server.max.receive.size": 65_536,
        }
        self.broker = ShippedBroker(directory / "broker", settings=settings, extra=self._config(issuer))
        self._rounds, self._subjects = directory / "rounds", directory / "subjects"
        self.broker.patch(
            _START.format(
                staff=str(self.staff),
                rounds=str(self._rounds),
                subjects=str(self._subjects),
                observed=OBSERVED,
            ),
            after_imports=True,
        )

    @contextmanager
    def provider_rounds(self) -> Iterator[None]:
        """Enables the periodic lookups. Each rechecks all sessions, which would hide a missing trigger."""
        self._rounds.touch()
        try:
            yield
        finally:
            self._rounds.unlink()

    @contextmanager
    def expect_recheck(self, reason: str) -> Iterator[None]:
        """The block must cause a recheck for this reason. An unrelated commit could end its sessions too."""
        line = f"{reason}: "
        before = self.broker.logged().count(line)
        yield
        self.broker.until(lambda: self.broker.logged().count(line) > before)

    @contextmanager
    def expect_crl_reloads(self) -> Iterator[None]:
        """Each listener reads the CRL by itself, and under load they are a moment apart."""
        with (
            self.expect_recheck("admin.tls.crl_path changed"),
            self.expect_recheck(f"listeners.{MTLS}.tls.crl_path changed"),
            self.expect_recheck(f"listeners.{SASL_OVER_MTLS}.tls.crl_path changed"),
        ):
            yield

    def take_subjects(self) -> set[Subject]:
        """Those authorized for `OBSERVED` since the last call."""
        lines = self._subjects.read_text().split()
        self._subjects.write_text("")
        return {pickle.loads(bytes.fromhex(line)) for line in lines}

    def serve(self, leaf: Issued) -> None:
        for path in leaf.write(self.directory, "next"):
            path.replace(path.with_stem("leaf"))

    def trust(self, *authorities: Authority) -> None:
        put(
            self.directory / "clients.crt",
            "".join(each.pem.decode() for each in (*authorities, self.without_crl)),
        )

    def publish_crl(self, *revoked: Listed, seconds: float = DAY_S) -> None:
        self._revoked += revoked
        self._lists += 1
        crl = self.clients.crl(*self._revoked, begin=self._lists - 60, seconds=seconds)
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
        networks = "127.0.0.1/32", f"{OUTSIDER}/32"
        return {
            "security": {"ip_allowlist": {"enabled": True, "cidrs": ["127.0.0.0/30"]}},
            "listeners": [
                {
                    **local,
                    "name": SASL,
                    "protocol": "sasl_ssl",
                    "sasl": [*SCRAM, "PLAIN", "OAUTHBEARER", "BADGE"],
                },
                {**local, "allowed_cidrs": list(networks), "name": MTLS, "protocol": "ssl", "tls": required},
                {
                    **local,
                    "name": SASL_OVER_MTLS,
                    "protocol": "sasl_ssl",
                    "sasl": SCRAM,
                    "tls": dict(required),
                },
            ],
            "server": {"tls": pair},
            "schema_registry": dict(local),
            "admin": {
                **local,
                "allowed_cidrs": list(networks),
                "trusted_proxies": [PROXY],
                "tls": {**asking, "client_auth": "optional"},
            },
            "rest": {**local, "enabled": True},
            "auth": {
                **QUICK_DECOYS["auth"],
                "users_file": f"{here}/users.yaml",
                "mtls_mapping": {"type": "common_name", "prefix": "x509:"},
                "mtls": {"denied": [denied], "denied_file": f"{here}/denied"},
                "password_provider": {"name": "staff", "prefix": "staff:", "recheck_secs": 1},
                "oidc": {"issuers": [issuer.settings(prefix="sso:", groups_claim="groups")]},
            },
        }
