"""The context that a handler gets with each Kafka request: its header, its caller and their rights."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from rivven.api.connection_session import Session
from rivven.api.memory_budget import Lease
from rivven.api.name_authorization import Names
from rivven.api.produce_charges import Charge
from rivven.protocol.namespaces import Translation
from rivven.rights.authorizer import Subject
from rivven.rights.request_access import Access
from rivven.rules.rule import DataRule
from rivven.types import Principal

BRIDGE_CLIENT = "rivven-bridge/"
"""The prefix of the client id that a bridge's target cluster uses. The target's region follows it."""


@dataclass(slots=True)
class RequestContext:
    """The header and the caller of one Kafka request.

    `names` authorises the topics, groups and transactional ids that the request names, and `access`
    everything else.
    """

    api_key: int
    api_version: int
    correlation_id: int
    client_id: str | None
    session: Session
    access: Access
    names: Names
    now_ms: int
    translation: Translation | None = None
    """Adds and removes the namespace prefix of the caller's topic and group names.

    None while the cluster has no tenant.
    """
    lease: Lease | None = None
    """The part of the response memory budget that this request's response holds.

    The connection releases it once the bytes are sent.
    """
    fetched: dict[str, int] | None = None
    """The bytes of each topic in a ShareFetch response, for the quotas. The response has only topic ids."""
    limited_topics: Collection[str] = ()
    """The topics whose quotas have bounded this fetch. They throttle it even if its response omits them."""
    masks: dict[object, tuple[DataRule, ...]] | None = None
    """The masks that were applied to the records of each partition read from a masked topic."""
    masking_s: float = 0.0
    """The seconds for which the response has waited for masking."""
    terms_bytes: int = 0
    """The bytes of data rules and schemas in the response to a bridge."""
    charge: Charge | None = None
    """The memory of a Produce request. Its handler shares the charge for as long as it keeps the batches."""

    @property
    def request_id(self) -> str:
        """An id for the audit trail: the session id, unique in this process, and the correlation id."""
        return f"req-{self.session.id}-{self.correlation_id}"

    @property
    def bridged(self) -> bool:
        return self.session.credential.consent is not None or (self.client_id or "").startswith(BRIDGE_CLIENT)

    @property
    def subject(self) -> Subject | None:
        """The authenticated caller, with the facts that authorisation uses."""
        return self.access.subject

    @property
    def principal(self) -> Principal | None:
        """The caller's principal, to which the request's use of shared resources is charged."""
        subject = self.access.subject
        return None if subject is None else subject.principal
