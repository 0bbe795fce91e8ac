"""The first call between two nodes: a new one asks for a place, and a member asks if it still has one."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from msgspec import Struct, msgpack

from rivven.cluster.links import Buffers, Incompatible, Links, Peer, decoded
from rivven.cluster.membership.roster import NodeList, NodeRoster, Standing, hello_of
from rivven.cluster.metadata.nodes import LEVELS, EnrolNode, Node
from rivven.config.values import parse_address
from rivven.core.failures import ExitCode, StartFailed
from rivven.errors import ErrorCode, InvalidRequest, RivvenError

_log = logging.getLogger("rivven.cluster")

ANSWER_SECONDS = 2.0
ENROL_SECONDS = 15.0
RETRY_SECONDS = 0.5

_HINTS = {
    ErrorCode.DUPLICATE_BROKER_REGISTRATION: "give this node another node.id; or, if that disk is lost, run:"
    " rivven cluster replace {node}",
    ErrorCode.BROKER_ID_NOT_REGISTERED: "to join again, start it with an empty data directory",
    ErrorCode.UNSUPPORTED_VERSION: "install a version that knows the cluster's level",
    ErrorCode.SECURITY_DISABLED: "set up storage.encryption on this node, with keys of its own",
    ErrorCode.POLICY_VIOLATION: "remove another node first",
    ErrorCode.INVALID_CONFIG: "give it the same value on all nodes; to change it, first set it as a dynamic"
    " setting of the whole cluster",
}
"""The refusals that asking again cannot cure."""


class Greeting(Struct, frozen=True):
    """`seen` is a member id of the greeted node, and the highest counter that the caller knows of it."""

    levels: tuple[int, int]
    outdated: bool = False
    seen: tuple[int, int] = (0, 0)
    encrypts: bool = False


class Welcome(Struct, frozen=True):
    """Only a member is told the nodes."""

    standing: Standing
    nodes: NodeList | None = None


def raise_if_final(error: RivvenError, node_id: int) -> None:
    """Raises StartFailed if the cluster will always refuse this node for that reason."""
    if error.code in _HINTS:
        hint = _HINTS[error.code].format(node=node_id)
        raise StartFailed(f"the cluster refuses this node: {error}", hint, ExitCode.CLUSTER) from None


def failure_of(standing: Standing, node_id: int) -> StartFailed:
    """What the operator is told about a node that has lost its place."""
    if standing is Standing.OUTDATED:
        reason = f"this data directory of node {node_id} is outdated: a backup, a copy, or incomplete"
        hint = f"unless that node runs elsewhere, run `rivven cluster replace {node_id}` and start again"
    elif standing is Standing.REPLACED:
        reason, hint = f"node {node_id} was replaced", "start it again: it then joins as a new member"
    else:
        reason = f"this data directory of node {node_id} was removed from the cluster"
        hint = _HINTS[ErrorCode.BROKER_ID_NOT_REGISTERED]
    return StartFailed(reason, hint, ExitCode.CLUSTER)


class Greeter:
    """Makes and answers greetings. `join` are the addresses in the configuration."""

    def __init__(
        self,
        node_id: int,
        roster: NodeRoster,
        links: Links,
        join: Sequence[str],
        *,
        approve: bool,
        encrypts: bool = False,
    ) -> None:
        self._node_id = node_id
        self._roster = roster
        self._links = links
        self._join = join
        self._approve = approve
        self._encrypts = encrypts
        self.rewound = False
        """Whether another node knows a higher counter of this member than its file has."""
        self.problems: dict[str, RivvenError] = {}
        """Why the last greeting failed, by address."""

    def _addresses(self) -> list[str]:
        known = [self._roster.address_of(node) for node in self._roster.newest.nodes if node != self._node_id]
        return [at for at in dict.fromkeys([*self._join, *known]) if at and at != self._links.address]

    async def _greet(self, address: str, greeting: Greeting, seconds: float) -> tuple[Peer, Welcome] | None:
        try:
            peer, answer = await self._links.greet(address, [msgpack.encode(greeting)], seconds)
            self.problems.pop(address, None)
            return peer, decoded(answer, Welcome)
        except RivvenError as error:
            self.problems[address] = error
            return None

    async def enrol(self) -> int:
        """Ask until a member gives this node a place, and return its member id. Raises StartFailed."""
        addresses, said = self._addresses(), set[str]()
        if not addresses:
            raise StartFailed(
                "this node is no member, and knows no other node", "name one in cluster.join", ExitCode.CONFIG
            )
        while True:
            for address in addresses:
                answer = await self._greet(address, Greeting(LEVELS, encrypts=self._encrypts), ENROL_SECONDS)
                if answer is None:
                    raise_if_final(self.problems[address], self._node_id)
                    line = f"waiting to join: {self.problems[address]}"
                elif (nodes := answer[1].nodes) is not None:
                    self._roster.cluster_id = answer[0].cluster_id
                    self._roster.learn(nodes)
                    return nodes.nodes[self._node_id].member
                else:
                    line = (
                        f"waiting for approval: run `rivven cluster admit {self._node_id}`;"
                        f" this node's key is {self._links.fingerprint}"
                    )
                if line not in said:
                    said.add(line)
                    _log.warning("%s", line)
            self.raise_if_incompatible()
            await asyncio.sleep(RETRY_SECONDS)

    def raise_if_incompatible(self) -> None:
        """Raises StartFailed if every other node has answered, and none can work with this one."""
        problems = [self.problems.get(address) for address in self._addresses()]
        if problems and all(isinstance(problem, Incompatible) for problem in problems):
            raise StartFailed(
                f"cannot join the cluster: {problems[0]}",
                "compare cluster.secret, the data directory, the version and the clock with the other nodes",
                ExitCode.CLUSTER,
            )

    async def ask_standing(self) -> Standing:
        """Greet all other nodes. This node counts as a member unless one that it trusts says otherwise."""
        roster = self._roster
        greeting = Greeting(LEVELS, roster.state.outdated)
        answers = await asyncio.gather(
            *[self._greet(at, greeting, ANSWER_SECONDS) for at in self._addresses()]
        )
        standings = {Standing.OUTDATED if roster.state.outdated or self.rewound else Standing.MEMBER}
        for peer, welcome in filter(None, answers):
            # A replaced node may have kept its key, and the key is what deserves the trust.
            known = roster.newest.nodes
            node = known.get(peer.node_id)
            pinned = (
                node is not None
                and 0 < node.member < hello_of(peer).member
                and node.fingerprint == peer.fingerprint
            )
            if not known or pinned or roster.standing(peer) is Standing.MEMBER:
                standings.add(welcome.standing)
                roster.learn(welcome.nodes or NodeList())
        self._links.recheck()
        order = (Standing.REMOVED, Standing.REPLACED, Standing.OUTDATED, Standing.MEMBER)
        return next(standing for standing in order if standing in standings)

    async def remind(self, node: Node) -> None:
        """Tell a silent member its counter. A backup from when it was alone knows nobody to ask."""
        if (seen := self._roster.state.seen.get(node.member)) is not None:
            await self._greet(
                node.address, Greeting(LEVELS, seen=(node.member, seen.counter)), ANSWER_SECONDS
            )

    async def answer(
        self, submit: Callable[[Any], Awaitable[Any]], peer: Peer, request: memoryview
    ) -> Buffers:
        roster, hello, greeting = self._roster, hello_of(peer), decoded(request, Greeting)
        if hello.member:
            standing = roster.standing(peer, outdated=greeting.outdated)
            member, counter = greeting.seen
            alone = len(roster.newest.nodes) == 1
            if member == roster.state.member and (
                standing is Standing.MEMBER or (alone and standing is Standing.UNKNOWN)
            ):
                self.rewound |= counter > roster.state.counter
        else:
            _check_address(hello.address)
            enrolment = EnrolNode(
                peer.node_id,
                peer.fingerprint,
                hello.address,
                greeting.levels,
                not self._approve,
                greeting.encrypts,
            )
            node = roster.newest.nodes.get(peer.node_id)
            if not self._approve or node is None or node.member or node.fingerprint != peer.fingerprint:
                node = await submit(enrolment)
            standing = Standing.MEMBER if node is not None and node.member else Standing.WAITING
        return [msgpack.encode(Welcome(standing, roster.newest if standing is Standing.MEMBER else None))]


def _check_address(address: str) -> None:
    try:
        host = parse_address(address).host
    except ValueError:
        host = ""
    if not 0 < len(host) <= 253 or not host.isprintable():
        raise InvalidRequest("a node needs an address of the form host:port")
