"""Keeps a bridge from creating a topic that its author, who chose its topics, is denied to create.

Mirrors are made long after the request, so the author is stored, and judged by the rules of the day. Only
denials count: a bridge goes on when its author leaves.
"""

from __future__ import annotations

from rivven.app.services import Services
from rivven.cluster.metadata.mirrors.bridges import Bridge
from rivven.rights.authorizer import Action, Subject
from rivven.rights.cluster_right_shortcuts import is_denial
from rivven.types import Operation, Principal, ResourceType


def denies_mirror(s: Services, bridge: Bridge, topic: str) -> bool:
    author = bridge.author
    # An author is a user of the root, and no rule about such a user names a topic of a namespace.
    if author is None or bridge.realm:
        return False
    principal = Principal.parse(author.principal)
    user = s.authentication.users.find(principal.name)
    groups = author.groups if user is None else user.groups
    if user is None and (newest := s.tokens.owners.newest_login(principal)):
        groups += newest.latest
    subject = Subject(principal, author.host, author.listener, groups, author.mechanism, author.tls)
    return is_denial(s.chain.decide(subject, Action(Operation.CREATE, ResourceType.TOPIC, topic)))
