"""Who gets through the peers' port, and what the others are told."""

from __future__ import annotations

import asyncio
import ssl
from pathlib import Path

import pytest
from msgspec import structs

from rivven.cluster.peer_interfaces import Call, Incompatible, Unreachable
from rivven.config.value_types import parse_address
from rivven.peers.certificates import node_name
from rivven.peers.credentials import PeerCredentials
from rivven.peers.framed_socket import (
    ANSWER,
    FRAME_BYTES_MAX,
    GREET_FRAME_BYTES_MAX,
    HEADER,
    LOGIN,
    LOGIN_FRAME_BYTES_MAX,
    REQUEST,
)
from rivven.peers.listener import NON_MEMBERS_PER_ADDRESS_MAX
from rivven.peers.login import Transcript
from rivven.peers.refused_logins import PERIOD_S, REPORTS_MAX, Refusals
from tests.shipped import authority as authorities
from tests.unit.peers.dialing import End, credentials, dial, logged_in
from tests.unit.peers.nodes import PATIENCE_S, A, Authority, B, Nodes, files_of
from tests.unit.waiting import until

REFUSED = [(LOGIN, b"")]
"""The one answer to every proof that fails."""


async def pose_as(nodes: Nodes, own: PeerCredentials) -> asyncio.Future[End]:
    accepted: asyncio.Future[End] = asyncio.Future()
    server = await asyncio.start_server(
        lambda *streams: accepted.set_result(End(nodes, *streams)), "127.0.0.1", 0, ssl=own.server.context
    )
    nodes.callback(server.close)
    nodes.addresses[own.node_id] = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    return accepted


async def is_served(end: End) -> bool:
    end.send(b"ping", REQUEST, Call.SUBMIT)
    try:
        return await end.frame() == (ANSWER, b"ping")
    except asyncio.IncompleteReadError, OSError:
        return False


@pytest.mark.parametrize("own_authority", [False, True])
async def test_peer_with_another_cluster_secret_is_refused(
    nodes: Nodes, tmp_path: Path, own_authority: bool
) -> None:
    authority = Authority()
    one, two = (
        nodes.start(n, secret, authority.issue(tmp_path, node_name(n)) if own_authority else None)
        for n, secret in ((1, A), (2, B))
    )
    with pytest.raises(Incompatible, match="cluster secret"):
        await one.ask(2)
    with pytest.raises(Incompatible, match="cluster secret"):
        await one.links.handshake(two.links.address, [], PATIENCE_S)
    await two.reports("cluster secret")
    assert not two.callers
    assert not one.links.refuses(2)


async def test_peer_of_another_cluster_is_refused_but_a_node_that_wants_to_join_may_connect(
    nodes: Nodes,
) -> None:
    one, two = nodes.start(1), nodes.start(2)
    one.cluster_id = "theirs"
    with pytest.raises(Incompatible, match=r"node 1 belongs to another cluster \(theirs\)"):
        await one.links.handshake(two.links.address, [], PATIENCE_S)
    one.cluster_id, two.refused[1], one.refused[2] = "", "unknown", "unknown"
    peer, answer = await one.links.handshake(two.links.address, [b"may I"], PATIENCE_S)
    assert (peer.node_id, peer.cluster_id, peer.fingerprint) == (2, "ours", two.links.fingerprint)
    assert answer == b"may I"
    assert (peer.hello, peer.host) == (b"I am 2", "127.0.0.1")


async def test_peer_call_fails_when_another_node_answers_at_the_address(nodes: Nodes) -> None:
    one, nodes.addresses[2] = nodes.start(1), nodes.start(3).links.address
    with pytest.raises(Unreachable, match="another node answers at this address: node-3"):
        await one.ask(2)


async def test_node_shows_no_proof_to_a_server_whose_certificate_is_for_another_node(nodes: Nodes) -> None:
    one, accepted = nodes.start(1), await pose_as(nodes, credentials(3))
    nodes.addresses[2] = nodes.addresses[3]
    call = asyncio.create_task(one.ask(2))
    other = await accepted
    other.send(bytes(32))
    other.send(b"")
    assert await other.rest() == []
    with pytest.raises(Unreachable, match="another node"):
        await call


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"cluster_id": "theirs"}, "another cluster"),
        ({"now_ms": 0}, "clock"),
        ({"versions": (2, 2)}, "versions"),
    ],
)
async def test_node_refuses_an_incompatible_server_that_has_no_objection(
    nodes: Nodes, changes: dict, words: str
) -> None:
    one, own = nodes.start(1), credentials(2)
    accepted = await pose_as(nodes, own)
    call = asyncio.create_task(one.ask(2))
    end = await accepted
    end.send(bytes(32))
    transcript = Transcript(end.certificate, own.certificate, bytes(32))
    theirs, _ = transcript.check(b"client", await end.body(), own)
    hello = structs.replace(theirs, node_id=2, public_key=own.public_key, other_times=(), **changes)
    end.send(transcript.prove(b"server", hello, own))
    end.writer.close()
    with pytest.raises(Incompatible, match=words):
        await call


async def test_clocks_of_two_nodes_may_differ_by_five_minutes_in_either_direction(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    two, own = nodes.start(2), credentials(1)
    now_ms = two.now_ms()
    monkeypatch.setattr(two.clock, "now_ms", lambda: now_ms)
    monkeypatch.setattr(two.clock, "alternative_times_ms", tuple)
    for stated, served in (
        ({"now_ms": now_ms + 300_000}, True),
        ({"now_ms": now_ms - 300_000}, True),
        ({"now_ms": now_ms + 300_001}, False),
        ({"now_ms": now_ms - 300_001}, False),
        ({"now_ms": 0, "other_times": (0, now_ms)}, True),
        ({"now_ms": 0, "other_times": (0, 0, now_ms)}, False),
    ):
        assert await is_served(await logged_in(nodes, two, own, **stated)) is served, stated


async def test_wrong_clock_is_noted_only_for_a_member_of_this_cluster(nodes: Nodes) -> None:
    two, own = nodes.start(2), credentials(1)
    hour_ms, now_ms = 3_600_000, two.now_ms()
    wrong = {"now_ms": now_ms + 3 * hour_ms, "other_times": (now_ms + hour_ms, now_ms + 2 * hour_ms)}
    await logged_in(nodes, two, own)
    await logged_in(nodes, two, own, cluster_id="theirs", **wrong)
    two.refused[1] = "it is no member"
    await logged_in(nodes, two, own, **wrong)
    assert two.clock.offset_ms(1) is None
    two.refused.clear()
    await logged_in(nodes, two, own, **wrong)
    assert round(two.clock.offset_ms(1) / hour_ms) == 1, "its machine's own clock"


async def test_peer_login_reports_a_wrong_clock(nodes: Nodes) -> None:
    one, two = nodes.start(1), nodes.start(2)
    for minutes, words in ((10, "10 minutes ahead"), (-10_000_000, "10000000 minutes behind")):
        one.ahead_ms = minutes * 60_000
        with pytest.raises(Incompatible, match=f"the clock of node 1 is {words}"):
            await one.ask(2)
        await two.reports(words)
        assert two.clock.offset_ms(1) == pytest.approx(one.ahead_ms, abs=60_000)
    one.ahead_ms = 4 * 60_000
    assert await one.ask(2) == b"ping"


async def test_node_may_connect_to_a_peer_if_its_own_clock_or_its_cluster_time_is_correct(
    nodes: Nodes,
) -> None:
    two = nodes.start(2)
    true_ms, day_ms = two.now_ms(), 86_400_000
    for node_id, own_ms, agreed_ms in ((1, day_ms, 0), (3, 0, day_ms)):
        node = nodes.start(node_id)
        node.ahead_ms, node.clock.others = own_ms, lambda: (7, 8)
        node.clock.note_majority(true_ms + agreed_ms)
        assert await node.ask(2) == b"ping"


async def test_clock_jump_does_not_disconnect_two_running_nodes(nodes: Nodes) -> None:
    one, _ = nodes.start(1), nodes.start(2)
    one.clock.others = lambda: (2,)
    one.clock.update()
    one.ahead_ms = 86_400_000
    one.clock.update()
    assert await one.ask(2) == b"ping"


async def test_peers_without_a_common_protocol_version_are_refused(nodes: Nodes) -> None:
    two = nodes.start(2)
    newer = await logged_in(nodes, two, versions=(1, 9))
    newer.send(b"ping", REQUEST, Call.SUBMIT)
    assert await newer.frame() == (ANSWER, b"ping")
    too_new = await logged_in(nodes, two, versions=(2, 9))
    assert await too_new.rest() == []
    await two.reports("node 1 speaks protocol versions 2 to 9")
    assert not await is_served(await logged_in(nodes, two, versions=(0, 0)))


@pytest.mark.parametrize(
    ("theirs", "served"), [((1, 1), False), ((1, 2), True), ((3, 4), True), ((4, 5), True), ((5, 5), False)]
)
async def test_peers_need_one_protocol_version_in_common(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch, theirs: tuple[int, int], served: bool
) -> None:
    monkeypatch.setattr("rivven.peers.login.VERSIONS", (2, 4))
    assert await is_served(await logged_in(nodes, nodes.start(2), versions=theirs)) is served


@pytest.mark.parametrize("judge", [1, 2])
async def test_either_peer_refuses_a_removed_member_and_accepts_it_again_once_readmitted(
    nodes: Nodes, judge: int
) -> None:
    both = {1: nodes.start(1), 2: nodes.start(2)}
    cable = await nodes.cable_to(2)
    await both[1].ask(2)
    both[judge].refused[3 - judge] = "it was removed"
    both[judge].links.recheck()
    await until(lambda: cable.ended)
    with pytest.raises(Unreachable, match="it was removed") as caught:
        await both[1].ask(2)
    assert not isinstance(caught.value, Incompatible)
    assert len(both[2].callers) == 1
    assert [event.principal for event in both[judge].events] == [f"node:{3 - judge}"]
    both[judge].refused.clear()
    assert await both[1].ask(2) == b"ping"


@pytest.mark.parametrize("greeting", [False, True])
async def test_peer_call_from_a_non_member_reaches_no_handler(nodes: Nodes, greeting: bool) -> None:
    two = nodes.start(2)
    two.refused[1] = "it is no member"
    end = await logged_in(nodes, two, greeting=greeting)
    end.send(b"", REQUEST, Call.SUBMIT)
    assert await end.rest() == []
    assert not two.callers
    await two.reports("member")


async def test_every_invalid_peer_login_proof_gets_the_same_refusal(nodes: Nodes) -> None:
    two, own = nodes.start(2), credentials(1)
    first = await dial(nodes, two, own.client.context)
    first.send(recorded := await first.prove(two, own))
    assert await first.body()
    ends = [await dial(nodes, two, own.client.context) for _ in range(6)]
    await ends[0].body()
    proofs = {
        "replayed": recorded,
        "made as a server": await ends[1].prove(two, own, b"server"),
        "another node's id": await ends[2].prove(two, own, node_id=3),
        "another node's key": await ends[3].prove(two, own, public_key=credentials(1).public_key),
        "a changed hello": (await ends[4].prove(two, own)).replace(b"hello", b"jello"),
        "the challenge itself": await ends[5].body(),
    }
    for end, (name, proof) in zip(ends, proofs.items(), strict=True):
        end.send(proof)
        assert await end.rest() == REFUSED, name


async def test_reflected_peer_login_proof_is_refused(nodes: Nodes) -> None:
    one, accepted = nodes.start(1), await pose_as(nodes, credentials(1))
    greeting = asyncio.create_task(one.links.handshake(nodes.addresses[1], [b"private"], PATIENCE_S))
    mirror = await accepted
    mirror.send(bytes(32))
    mirror.send(await mirror.body())
    with pytest.raises(Incompatible):
        await greeting
    assert await mirror.rest() == []


@pytest.mark.parametrize("stolen", [1, 2])
async def test_peer_login_through_a_relay_with_valid_certificates_is_refused(
    nodes: Nodes, tmp_path: Path, stolen: int
) -> None:
    """The relay has one node's own certificate, and a second one for the other's name."""
    authority = Authority()
    tls = {n: authority.issue(tmp_path, node_name(n)) for n in (1, 2)}
    one, two = nodes.start(1, A, tls[1]), nodes.start(2, A, tls[2])
    tls[3 - stolen] = authority.issue(one.directory, node_name(3 - stolen))
    accepted = await pose_as(nodes, credentials(2, B, tls[2]))
    far = await dial(nodes, two, credentials(1, B, tls[1]).client.context)
    call = asyncio.create_task(one.ask(2))
    near = await accepted
    near.send(await far.body())
    far.send(await near.body())
    assert await far.rest() == REFUSED
    near.send(b"")
    with pytest.raises(Incompatible):
        await call


async def test_peer_with_an_unsuitable_certificate_gets_no_login_challenge(
    nodes: Nodes, tmp_path: Path
) -> None:
    authority = Authority()
    two = nodes.start(2, A, authority.issue(tmp_path, node_name(2)))
    for context, reason in (
        (credentials(1, A, authority.issue(tmp_path, "alice", "client")).client.context, "names no node"),
        (
            credentials(1, A, authority.issue(tmp_path, "*.peers.rivven.internal")).client.context,
            "names no node",
        ),
        (credentials(1).client.context, "does not trust"),
        (ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), "did not return a certificate"),
    ):
        context.check_hostname = False
        context.load_verify_locations(cadata=authority.pem.decode())
        assert await (await dial(nodes, two, context)).rest() == []
        await two.reports(reason)


async def test_oversized_peer_frames_and_frames_before_login_are_refused(nodes: Nodes) -> None:
    two = nodes.start(2)
    for end, limit in (
        (await dial(nodes, two, credentials(1).client.context), LOGIN_FRAME_BYTES_MAX),
        (await logged_in(nodes, two, greeting=True), GREET_FRAME_BYTES_MAX),
        (await logged_in(nodes, two), FRAME_BYTES_MAX),
    ):
        end.writer.write(HEADER.pack(limit + 1, REQUEST, Call.GREET, 1))
        await end.rest()
        await two.reports(f"a frame of more than {limit} bytes")
    (await dial(nodes, two, credentials(1).client.context)).send(b"", REQUEST, Call.GREET)
    await two.reports("before its login")
    assert not two.callers
    with pytest.raises(Unreachable, match="too large"):
        await nodes.start(1).links.handshake(
            two.links.address, [bytes(GREET_FRAME_BYTES_MAX + 1)], PATIENCE_S
        )


async def test_unauthenticated_peer_connections_are_limited_in_number_and_time(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rivven.identity.connection_admission.UNAUTHENTICATED_SECONDS", 1000)
    monkeypatch.setattr("rivven.peers.framed_socket.SILENT_TICKS", 1000)
    monkeypatch.setattr("rivven.peers.listener.LOGIN_SECONDS_MAX", 1000)
    one, two = nodes.start(1), nodes.start(2)
    await one.ask(2)

    async def stranger() -> asyncio.StreamReader:
        reader, writer = await asyncio.open_connection(*parse_address(two.links.address))
        nodes.callback(writer.close)
        return reader

    with monkeypatch.context() as hurry:
        hurry.setattr("rivven.peers.listener.LOGIN_SECONDS_MAX", 0.01)
        assert await (await stranger()).read() == b""
    *held, last = [await stranger() for _ in range(NON_MEMBERS_PER_ADDRESS_MAX + 1)]
    assert await last.read() == b""
    assert await one.ask(2) == b"ping"
    assert not any(reader.at_eof() for reader in held)
    monkeypatch.setattr("rivven.identity.connection_admission.UNAUTHENTICATED_SECONDS", 0)
    assert await one.ask(2, call=Call.FETCH) == b"ping"
    assert await held[0].read() == b"", "the oldest stranger made room"


async def test_peer_refusal_logs_are_rate_limited_and_strangers_cannot_hide_a_nodes_refusal(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    one, now = nodes.start(1), 0.0
    await nodes.start(2).ask(1)
    monkeypatch.setattr(one, "monotonic", lambda: now)
    refusals = Refusals(one, one)  # type: ignore[arg-type]
    for number in range(100):
        refusals.incoming(f"host-{number // 2}", None, "no")
    refusals.incoming("host", one.callers[0], "no")
    assert len(one.events) == caplog.text.count("listener refused") == REPORTS_MAX + 1
    now = PERIOD_S
    refusals.incoming("host-0", None, "no")
    assert sum(1 + int(str(event.details["left_out"])) for event in one.events) == 102


async def test_peer_call_fails_when_another_node_with_the_same_certificate_answers(
    nodes: Nodes, tmp_path: Path
) -> None:
    shared = Authority().issue(tmp_path, node_name(1), also=(node_name(2), node_name(3)))
    one, three = nodes.start(1, A, shared), nodes.start(3, A, shared)
    nodes.addresses[2] = three.links.address
    with pytest.raises(Unreachable, match="another node answers at this address: node-3"):
        await one.ask(2)
    assert not three.callers
    nodes.addresses[2] = one.links.address
    with pytest.raises(Unreachable, match="another node answers at this address: node-1"):
        await three.ask(2)


@pytest.mark.parametrize("expired", [1, 2])
async def test_expired_node_certificate_is_refused_as_something_that_a_renewal_mends(
    nodes: Nodes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, expired: int
) -> None:
    root = authorities.Authority(begin=-9 * authorities.DAY_S)
    monkeypatch.setattr("rivven.peers.certificates.own_problem", lambda *_: None)
    monkeypatch.setattr("rivven.peers.certificates.trust_problem", lambda *_: None)
    past = {"begin": -5 * authorities.DAY_S, "seconds": -authorities.DAY_S}
    one, two = (
        nodes.start(n, A, files_of(tmp_path, n, [root], **(past if n == expired else {}))) for n in (1, 2)
    )
    with pytest.raises(Unreachable, match="this node's" if expired == 1 else "the peer's") as caught:
        await one.ask(2)
    assert not isinstance(caught.value, Incompatible)
    assert not two.callers


@pytest.mark.parametrize(
    ("answer", "incompatible"), [(b"", False), (b"HTTP/1.1 400 Bad Request\r\n\r\n", True)]
)
async def test_server_that_hangs_up_in_the_handshake_is_incompatible_only_if_it_speaks_something_else(
    nodes: Nodes, answer: bytes, incompatible: bool
) -> None:
    """A node that starts gives up on an incompatible peer, but not on one that restarts."""

    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1 << 16)
        writer.write(answer)
        writer.close()

    server = await asyncio.start_server(hang_up, "127.0.0.1", 0)
    nodes.callback(server.close)
    nodes.engines[1], nodes.addresses[2] = "ssl", f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    with pytest.raises(Unreachable) as caught:
        await nodes.start(1).ask(2)
    assert isinstance(caught.value, Incompatible) is incompatible
