"""The job --renew: a new key and certificate for each node, with the names of the one that it serves.

Once all certificates have expired, no node can be asked who the members are, because a password is sent only
to a valid certificate. The profile's addresses stand in. Reading a certificate sends nothing, so it ignores
the dates, but not the CA or the name.
"""

from __future__ import annotations

import socket
from pathlib import Path

from cryptography import x509

from rivven.config.value_types import Address
from rivven_cli.output import warn
from rivven_cli.setup.certificates import Issuer
from rivven_cli.setup.deployment import Deployment, Member
from rivven_cli.setup.job import Job
from rivven_cli.setup.job_folders import INSTALL_LINE, Folder, Outcome
from rivven_client.failures import ClientFailed, FailureKind
from rivven_shared.tls import client_context

CONNECT_SECONDS = 10.0

_NO_CHECK_TIME = 0x200000
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME, for which Python has no name."""

_OF_EXPIRED_NODES = (FailureKind.CERTIFICATE, FailureKind.TLS, FailureKind.UNREACHABLE, FailureKind.TIMEOUT)


def renew_certificates(deployment: Deployment, issuer: Issuer) -> tuple[Outcome, list[Member] | None]:
    """Returns the folders, and the members if a node has named them. Raises CommandFailed."""
    members = _find_members(deployment)
    if members is None:
        nodes = list(enumerate(deployment.servers, start=1))
    else:
        nodes = [(member.id, member.client) for member in members]
    issuer.require_pairs_for(len(nodes))
    folders = []
    for position, (number, address) in enumerate(nodes):
        host, old = address.host, served_certificate(address, deployment.ca)
        pair = issuer.issue(position, host) if old is None else issuer.renew(position, host, old)
        if members is None:
            folders.append(Folder(number, Job(host, None, None, pair=pair)))
        else:
            folders.append(Folder(number, Job(host, number, deployment.cluster_id, pair=pair)))
    return Outcome(folders, [f"Next, {INSTALL_LINE}", f"Then: {deployment.command('doctor')}"]), members


def _find_members(deployment: Deployment) -> list[Member] | None:
    try:
        return deployment.members if deployment.has_quorum else _without_members("the cluster has no quorum")
    except ClientFailed as failure:
        if failure.kind not in _OF_EXPIRED_NODES:
            raise
        return _without_members(failure.reason)


def _without_members(why: str) -> list[Member] | None:
    warn(f"warning: {why}")
    warn("warning: the folders are for the profile's addresses, and are numbered in their order")
    return None


def served_certificate(address: Address, ca: Path) -> x509.Certificate | None:
    """Returns None, with a warning, unless the node serves a certificate of this CA for its name."""
    try:
        context = client_context(ca)
        context.verify_flags |= _NO_CHECK_TIME
        with (
            socket.create_connection(address, CONNECT_SECONDS) as plain,
            context.wrap_socket(plain, server_hostname=address.host) as secured,
        ):
            return x509.load_der_x509_certificate(secured.getpeercert(binary_form=True) or b"")
    except OSError as error:
        why = getattr(error, "verify_message", None) or error.strerror or error
        warn(f"warning: the present certificate of {address}, and any further name in it, is unknown: {why}")
        return None
