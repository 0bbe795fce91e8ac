"""What a handler of these routes gets."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from rivven.app.services import Services
from rivven.features.rest.read_pools import ReadPools
from rivven.features.rest.run_history import Run
from rivven.features.rest.topics import TopicFinder
from rivven.http.admin.reauthentication import AdmittedBody
from rivven.http.admin.routes import AdminRequest


@dataclass(slots=True)
class RestRequest:
    """A request whose caller may write to the topic, or for a GET read it. The topic may not exist."""

    call: AdminRequest
    services: Services
    topic: str
    """As the caller names it. `call.stored_topic` gives the name in the metadata."""
    query: Mapping[str, bytes]
    """Only parameters that the route takes, each given once. Values are bytes, as a key need not be text."""
    content_type: str
    """In lower case and without parameters; empty if none was sent."""
    body: bytes = field(repr=False)
    admission: AdmittedBody
    """Checks the login and the right once more, for a handler that has waited."""
    topics: TopicFinder
    reads: ReadPools
    runs: Sequence[Run]
    """This node's recent runs, which end with the current one."""
