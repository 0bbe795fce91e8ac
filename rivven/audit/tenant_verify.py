"""Verifies a tenant's audit trail as read from its topic, which has one hash chain for each node, with their
lines interleaved.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from rivven.audit.chain import line_hash
from rivven.audit.tenant_chain import BATCH_LINES_MAX
from rivven.audit.verify import AuditFinding, AuditReport, Verifier
from rivven.log.files import OsFiles

REPEATS_REMEMBERED: Final = 10 * BATCH_LINES_MAX


class Repeats:
    """Recognises the lines that a node has sent twice, because it got no answer the first time."""

    def __init__(self) -> None:
        self._recent: dict[int, dict[str, None]] = {}

    def is_repeat(self, node: int, data: bytes) -> bool:
        recent, digest = self._recent.setdefault(node, {}), line_hash(data)
        if digest in recent:
            return True
        recent[digest] = None
        if len(recent) > REPEATS_REMEMBERED:
            del recent[next(iter(recent))]
        return False


def node_public_keys_pem(keys: Iterable[tuple[int, str]], node: int) -> bytes:
    """A node's public keys, in the order of `keys`."""
    return "".join(pem for owner, pem in keys if owner == node).encode()


class TenantVerifier:
    """Verifies a tenant's audit trail, which has one hash chain for each node. `keys` are node ids with
    public keys (PEM), the oldest first. Each problem is reported with its node and offset.
    """

    def __init__(self, keys: Sequence[tuple[int, str]]) -> None:
        self._keys = keys
        self._chains: dict[int, Verifier] = {}
        self._repeats = Repeats()
        self.head = ""
        """The hash of the newest line."""

    def check(self, node: int, offset: int, data: bytes) -> None:
        if node not in self._chains:
            self._chains[node] = Verifier(OsFiles(), node_public_keys_pem(self._keys, node) or None)
        if not self._repeats.is_repeat(node, data):
            self._chains[node].check_line(f"node {node}", offset, data)
            self.head = line_hash(data)

    def reports(self, *, from_beginning: bool) -> dict[int, AuditReport]:
        """Returns the verification report of each node's chain. Unless the topic was read `from_beginning`,
        missing first lines are no error.
        """
        reports = {node: chain.verify([], whole=from_beginning) for node, chain in self._chains.items()}
        for node, report in reports.items():
            if not node_public_keys_pem(self._keys, node):
                report.findings.append(AuditFinding(f"node {node}", 0, "there is no public key of this node"))
        return reports
