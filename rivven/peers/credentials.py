"""Holds a node's credentials for peer logins, and reloads them when its secrets or certificates change.

Secrets and certificates keep their last valid content separately, so a broken file delays only its own part.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections import deque
from collections.abc import Callable
from functools import partial
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from pydantic import ValidationError

from rivven.audit.events import FAILURE, LIFECYCLE, AuditEvent
from rivven.audit.trail import AuditTrail
from rivven.clock import Clock
from rivven.config.cluster import SECRET_VARIABLE, ClusterConfig
from rivven.config.environment import apply_environment_overrides
from rivven.config.load import ConfigError, read_yaml
from rivven.core.credential_expiries import Expiries, ExpiryList
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.core.watched_files import WatchedFiles
from rivven.peers.certificates import Certificates, derived_certificates, other_machines, read_certificates
from rivven.peers.secret import Secret, read_secrets
from rivven.peers.tls_setup import PeerTlsSettings
from rivven.tls.certificate_settings import NODE, NODES
from rivven.tls.chains import chain_problem
from rivven.tls.expiry_entries import certificate_expiries, dated_certificates
from rivven.tls.material import REREAD_S

_log = logging.getLogger("rivven.peers")

DROPPED_REMEMBERED = 100


class PeerCredentials:
    """A node's credentials for peer logins at one moment. `given` are the operator's certificates, if there
    are any.
    """

    def __init__(
        self,
        node_id: int,
        key: EllipticCurvePrivateKey,
        accepted: dict[str, Secret],
        given: Certificates | None,
        *,
        with_rustls: bool = False,
    ) -> None:
        self.node_id = node_id
        self.key = key
        self.public_key = key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        self.secrets = accepted
        self.secret = next(iter(accepted.values()))
        self.given_authorities = given.authorities if given else ()
        self.trusted: frozenset[str | bytes] = frozenset([*accepted, *self.given_authorities])
        tls = given or derived_certificates(accepted.values(), node_id, key)
        self.certificate = tls.pair.chain[0]
        self.expires_ms = min(each.end_ms for each in dated_certificates(tls.pair.chain))
        self.server = PeerTlsSettings(tls, server_side=True, with_rustls=with_rustls)
        self.client = PeerTlsSettings(tls, server_side=False, with_rustls=with_rustls)


def read_section(config_path: Path) -> ClusterConfig:
    """Reads the section `cluster` from the configuration file as it is now. Raises ValueError and
    ConfigError.
    """
    data = {"cluster": read_yaml(config_path).get("cluster")}
    apply_environment_overrides(
        {k: v for k, v in os.environ.items() if k.startswith("RIVVEN_CLUSTER__")}, data
    )
    try:
        return ClusterConfig.model_validate(data["cluster"])
    except ValidationError:
        raise ValueError(
            f"{config_path}: the section cluster is missing or wrong (see rivven config check)"
        ) from None


class LiveCredentials:
    """Reads the secrets and certificates at once (raises StartFailed), and again when their files change."""

    def __init__(self, cluster: ClusterConfig, node_id: int, config_path: Path | None, clock: Clock) -> None:
        self._cluster = cluster
        self.section_in_force = cluster
        """The section `cluster` of the start, with the references to the secrets that are now in use."""
        self._tls = cluster.tls
        self._node_id = node_id
        # A pipe cannot be read a second time.
        self._config_path = config_path if config_path is not None and config_path.is_file() else None
        self._clock = clock
        self.dropped: deque[str] = deque(maxlen=DROPPED_REMEMBERED)
        """The ids of the secrets that this node has accepted since its start, and then dropped."""
        self._problems: dict[str, str] = {}
        self._expiries: ExpiryList | None = None
        # The files are not marked as read, so the first poll also finds a change made during the start.
        self._watched = WatchedFiles(
            "cluster secrets", self._paths, self._reload, reread_s=REREAD_S, refused=self._problems.values
        )
        try:
            self.secrets = read_secrets(cluster)
        except ValueError as error:
            hint = f"rivven cluster secret makes one; give it to every node in {SECRET_VARIABLE} or a file"
            raise StartFailed(str(error), hint, ExitCode.CONFIG) from None
        try:
            self._given = self._read_certificates()
        except ValueError as error:
            raise StartFailed(
                str(error), "check the certificate file with `rivven tls inspect`", ExitCode.CONFIG
            ) from None

    def open(
        self,
        key: EllipticCurvePrivateKey,
        trail: AuditTrail,
        changed: Callable[[], None],
        *,
        with_rustls: bool,
    ) -> None:
        """Build the `current` credentials. `changed` is called whenever they are replaced."""
        self._make = partial(PeerCredentials, self._node_id, key, with_rustls=with_rustls)
        self.current = self._make(self.secrets, self._given)
        self._trail = trail
        self._changed = changed
        self._warn_of_certificate()

    async def follow(self) -> None:
        """Watches the secret and certificate files, and reloads them when they change, until cancelled."""
        if self._paths():
            await self._watched.run()

    def report_expiries_to(self, expiries: ExpiryList) -> None:
        """Keeps the operator's certificates in this list. Those made from the secret have no end."""
        self._expiries = expiries
        self._report_expiries()

    def _paths(self) -> list[Path]:
        paths, references = [self._config_path], [self._cluster.secret, self._cluster.accepted_secret]
        if self._tls is not None:
            paths += [self._tls.cert_path, self._tls.key_path, self._tls.ca_path]
            references.append(self._tls.key_password)
        paths += [reference.path for reference in references if reference is not None]
        return [path for path in paths if path is not None]

    async def _reload(self) -> None:
        self._cluster = await self._reread("cluster", self._read_section, self._cluster)
        accepted = await self._reread("cluster.secret", self._read_secrets, self.secrets)
        if "cluster.secret" not in self._problems:
            references = {"secret": self._cluster.secret, "accepted_secret": self._cluster.accepted_secret}
            self.section_in_force = self.section_in_force.model_copy(update=references)
        given = await self._reread("cluster.tls", self._read_certificates, self._given)
        changes = {}
        if list(accepted) != list(self.secrets):
            changes["cluster.secret"] = "this node uses " + " and also accepts ".join(accepted)
        if given != self._given:
            changes["cluster.tls"] = "new connections use the new files"
        if not changes:
            return
        self.current = self._make(accepted, given)
        self.dropped.extend(each for each in self.secrets if each not in accepted)
        self.secrets, self._given = accepted, given
        for key, change in changes.items():
            _log.info("%s has changed: %s", key, change)
            self._trail.event(AuditEvent(LIFECYCLE, "reload", f"peers:{key}", reason=change))
        if "cluster.tls" in changes:
            self._warn_of_certificate()
            self._report_expiries()
        self._changed()

    def _report_expiries(self) -> None:
        if self._expiries is None or self._given is None:
            return
        own = certificate_expiries(NODE.kind, "cluster.tls.cert_path", self._given.pair.chain, NODE.effect)
        trusted = certificate_expiries(
            NODES.kind, "cluster.tls.ca_path", self._given.authorities, NODES.effect
        )
        self._expiries.put("cluster.tls", Expiries(own + trusted))

    def _warn_of_certificate(self) -> None:
        if self._given is not None and (doubt := chain_problem(self._given.pair.chain, self._clock.now_ms())):
            _log.warning("cluster.tls.cert_path: %s", doubt)
        if others := other_machines(self.current.certificate, self._node_id):
            _log.warning(
                "cluster.tls: the certificate also names nodes of other machines (%s). Whoever has its key"
                " can relay their logins, and then read and change what they send: give each machine a"
                " certificate and a key of its own",
                ", ".join(map(str, others)),
            )

    async def _reread[Part](self, key: str, read: Callable[[], Part], before: Part) -> Part:
        try:
            part = await asyncio.to_thread(read)
        except (ValueError, ConfigError) as error:
            self._watched.forget()  # A certificate may become valid without another change.
            if self._problems.get(key) != str(error):
                self._problems[key] = str(error)
                _log.error("%s; the previous version stays in use", error)
                self._trail.event(AuditEvent(LIFECYCLE, "reload", f"peers:{key}", FAILURE, reason=str(error)))
            return before
        self._problems.pop(key, None)
        return part

    def _read_section(self) -> ClusterConfig:
        return self._cluster if self._config_path is None else read_section(self._config_path)

    def _read_secrets(self) -> dict[str, Secret]:
        accepted = read_secrets(self._cluster)
        if self.current.secret.id not in accepted:
            raise ValueError(
                "cluster.secret was replaced in one step, which would cut this node off: "
                "keep the old one as cluster.accepted_secret until all nodes use the new one"
            )
        return accepted

    def _read_certificates(self) -> Certificates | None:
        return read_certificates(self._tls, self._node_id, self._clock.now_ms()) if self._tls else None
