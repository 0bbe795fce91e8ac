"""Secrets, keys and certificates: at the start, and when they change while a node runs."""

from __future__ import annotations

import asyncio
import base64
import hmac
import os
from functools import partial
from pathlib import Path
from string import ascii_letters
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
    load_pem_private_key,
)

from rivven.audit.events import FAILURE, LIFECYCLE, SUCCESS
from rivven.clock import SystemClock
from rivven.cluster.peer_interfaces import Buffers, Call, Incompatible, Unanswered
from rivven.config.load import load
from rivven.config.value_types import parse_address
from rivven.core.credential_expiries import ExpiryList
from rivven.core.private_files import write_private
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.core.tasks import Tasks
from rivven.core.watched_files import WatchedFiles, check_all, reload_all, watched_paths
from rivven.peers.certificates import node_key, node_name
from rivven.peers.credentials import LiveCredentials, PeerCredentials
from rivven.peers.framed_socket import ANSWER, REQUEST, RETIRE
from rivven.peers.secret import Secret, new_secret, read_secrets
from rivven.telemetry import Metrics
from tests.shipped import authority as authorities
from tests.unit.peers.dialing import credentials, logged_in
from tests.unit.peers.nodes import PATIENCE_S, A, Authority, B, Node, Nodes, files_of
from tests.unit.waiting import until


async def change(node: Node, *secrets: str) -> None:
    node.configure(*secrets)
    await until(lambda: node.links.secret_ids == tuple(Secret(secret).id for secret in secrets))


@pytest.fixture
def on_request(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    """Files are read only by `reloaded`, and at once."""
    monkeypatch.setattr("rivven.peers.credentials.WatchedFiles", partial(WatchedFiles, interval_s=1000))
    monkeypatch.setattr("rivven.core.watched_files.SETTLE_S", 0)


async def reloaded() -> list[str]:
    await asyncio.sleep(0)  # The watcher of a new node starts.
    return await reload_all()


def audited(node: Node) -> list[tuple[str, str]]:
    """The reloads since the last call, as (resource, result)."""
    assert all((event.event_type, event.action) == (LIFECYCLE, "reload") for event in node.events)
    found = [(event.resource, event.result) for event in node.events]
    node.events.clear()
    return found


@pytest.mark.parametrize(
    "text", ["hunter2", ascii_letters[:40], "changeme" * 8, "A" * 44, ascii_letters + "!", "ä" * 50]
)
async def test_weak_cluster_secret_is_refused_without_being_shown(nodes: Nodes, text: str) -> None:
    with pytest.raises(StartFailed, match=r"^cluster\.secret: the cluster secret is too weak.*$") as caught:
        nodes.start(1, text)
    assert text not in caught.value.reason + caught.value.hint
    assert caught.value.exit_code is ExitCode.CONFIG


async def test_keys_derived_from_the_cluster_secret_are_as_documented(nodes: Nodes) -> None:
    """Stored data is sealed with them, so they may never change."""
    raw = bytes(range(192, 256))

    def hkdf(info: bytes) -> bytes:
        return hmac.digest(hmac.digest(bytes(32), raw, "sha256"), info + b"\x01", "sha256")

    for node_id, text in enumerate((base64.encodebytes(raw), base64.urlsafe_b64encode(raw).rstrip(b"="))):
        keys = nodes.start(node_id, text.decode()).links.derived_keys(b"x")
        assert keys == {hkdf(b"rivven secret id 1")[:8].hex(): hkdf(b"rivven derived 1 x")}


def test_damaged_or_exposed_node_key_is_never_replaced(tmp_path: Path) -> None:
    node_key(tmp_path)
    path = tmp_path / "peer.key"
    path.write_text("half")
    with pytest.raises(StartFailed, match="damaged"):
        node_key(tmp_path)
    path.chmod(0o644)
    with pytest.raises(StartFailed, match="chmod 600"):
        node_key(tmp_path)
    assert path.read_text() == "half"


@pytest.mark.medium
async def test_no_peer_call_fails_in_any_step_of_a_cluster_secret_rotation(nodes: Nodes) -> None:
    one, two, old = nodes.start(1), nodes.start(2), nodes.start(3)
    cable = await nodes.cable_to(2)
    held: asyncio.Future[Buffers] = asyncio.Future()
    two.links.serve(Call.QUORUM, lambda *_: held)
    slow = asyncio.create_task(one.ask(2, call=Call.QUORUM))

    async def talk() -> None:
        while not cable.ended:
            assert await one.ask(2) == await two.ask(1) == b"ping"
            await asyncio.sleep(0.005)

    talking = asyncio.create_task(talk())
    for step in ((A, B), (B, A), (B,)):
        assert await old.ask(1) == b"ping"
        for node in (two, one):
            await change(node, *step)
            await one.links.handshake(two.links.address, [], PATIENCE_S)
            await two.links.handshake(one.links.address, [], PATIENCE_S)
    assert not cable.ended
    held.set_result([b"late"])
    assert await slow == b"late"
    await talking
    with pytest.raises(Incompatible):
        await old.ask(1)
    assert len([event for event in two.events if event.resource == "peers:cluster.secret"]) == 3


@pytest.mark.usefixtures("on_request")
async def test_each_step_of_a_cluster_secret_rotation_and_of_its_rollback_applies(nodes: Nodes) -> None:
    one = nodes.start(1)
    for step in (A, B), (B, A), (A, B), (A,), (A, B), (B, A), (B,):
        one.configure(*step)
        assert await reloaded() == []
        assert one.links.secret_ids == tuple(Secret(secret).id for secret in step)
    assert await nodes.start(2, B).ask(1) == b"ping"
    with pytest.raises(Incompatible):
        await nodes.start(3, A).ask(1)


@pytest.mark.usefixtures("on_request")
async def test_cluster_secret_in_use_cannot_be_dropped_in_favor_of_one_that_is_only_accepted(
    nodes: Nodes,
) -> None:
    one = nodes.start(1)
    one.configure(A, B)
    assert await reloaded() == []
    one.configure(B)
    assert len(await reloaded()) == 1
    assert one.links.secret_ids == (Secret(A).id, Secret(B).id)


async def test_peer_cannot_keep_a_connection_made_with_the_old_cluster_secret(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rivven.peers.calls.RETIRE_SECONDS", 0.01)
    monkeypatch.setattr("rivven.peers.calls.PeerCaller.retire", lambda _: None)
    one, two = nodes.start(1), nodes.start(2, B)
    await change(two, B, A)
    await change(one, A, B)
    two.links.serve(Call.QUORUM, lambda *_: asyncio.Future())
    waiting = asyncio.create_task(one.ask(2, call=Call.QUORUM))
    await one.ask(2)
    await change(two, B)
    with pytest.raises(Unanswered) as caught:
        await waiting
    assert "in time" not in caught.value.message


@pytest.mark.medium
async def test_node_reports_a_dropped_secret_for_as_long_as_a_connection_relies_on_it(nodes: Nodes) -> None:
    one, two = nodes.start(1), nodes.start(2)
    answer: asyncio.Future[Buffers] = asyncio.Future()
    two.links.serve(Call.QUORUM, lambda *_: answer)
    waiting = asyncio.create_task(one.ask(2, call=Call.QUORUM))
    await one.ask(2)
    await change(two, B, A)
    await change(two, B)
    assert two.links.secrets_of_connections() == {Secret(A).id}
    answer.set_result([b""])
    await waiting
    await until(lambda: not two.links.secrets_of_connections())


async def test_node_reports_a_dropped_secret_while_a_login_may_still_use_it(nodes: Nodes) -> None:
    one = nodes.start(1)
    _, silent = await asyncio.open_connection(*parse_address(one.links.address))
    await until(one.links.secrets_of_connections)
    await change(one, B, A)
    await change(one, B)
    assert one.links.secrets_of_connections() == {Secret(A).id}
    silent.close()
    await until(lambda: not one.links.secrets_of_connections())


async def test_invalid_change_of_the_cluster_secret_is_reported_and_not_applied(nodes: Nodes) -> None:
    one = nodes.start(1)
    one.configure(B)
    await one.reports("in one step")
    one.configure(A, "short")
    await one.reports("cluster.accepted_secret: the cluster secret is too weak")
    one.path.write_text(f"cluster: {{secret: '{B}'}}")
    await one.reports("the section cluster is missing or wrong")
    assert one.links.secret_ids == (Secret(A).id,)
    assert B not in str(one.events)
    (one.directory / "accepted_secret").write_text(B)
    await until(lambda: len(one.links.secret_ids) == 2)


async def test_cluster_secret_from_the_environment_overrides_the_reloaded_file(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RIVVEN_CLUSTER__SECRET", "env:RIVVEN_CLUSTER_SECRET")
    monkeypatch.setenv("RIVVEN_CLUSTER_SECRET", A)
    one = nodes.start(1)
    one.configure("not used", B)
    await until(lambda: one.links.secret_ids == (Secret(A).id, Secret(B).id))


async def test_configured_node_certificate_is_checked_at_start(
    nodes: Nodes, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    authority = Authority()
    with pytest.raises(StartFailed, match="must have the DNS name node-1") as caught:
        nodes.start(1, A, authority.issue(tmp_path, node_name(2)))
    assert caught.value.exit_code is ExitCode.CONFIG
    with pytest.raises(StartFailed, match="both server and client"):
        nodes.start(1, A, authority.issue(tmp_path, node_name(1), "client"))
    tls = authority.issue(tmp_path, node_name(1), days=3)
    with pytest.raises(StartFailed, match="no authority of ca_path"):
        nodes.start(1, A, {**tls, "ca_path": Authority("other").issue(tmp_path, "other")["ca_path"]})
    later = SimpleNamespace(now_ms=lambda: SystemClock().now_ms() + 70 * 3_600_000)
    nodes.start(1, A, tls).links.report_expiries_to(ExpiryList(later, Metrics(), Tasks()))
    assert "cluster.tls.cert_path: a certificate in the chain expires in 2.0 hours" in caplog.text
    caplog.clear()
    nodes.start(2).links.report_expiries_to(ExpiryList(later, Metrics(), Tasks()))
    assert "expires" not in caplog.text, "a certificate that is made from the secret has no end"


async def test_configured_node_certificates_are_reloaded_and_the_node_key_is_kept(
    nodes: Nodes, tmp_path: Path
) -> None:
    old, new = Authority("old"), Authority("new")
    one, two = (nodes.start(n, A, old.issue(tmp_path, node_name(n))) for n in (1, 2))
    (tmp_path / f"{node_name(1)}.cert_path").write_text("half")
    await one.reports("holds no PEM certificate")
    await one.ask(2)
    new.issue(tmp_path, node_name(1))
    await one.reports("new files")
    with pytest.raises(Incompatible, match="does not trust"):
        await one.ask(2)
    new.issue(tmp_path, node_name(2))
    await two.reports("new files")
    await one.ask(2)
    assert [peer.fingerprint for peer in two.callers] == [one.links.fingerprint] * 2


async def test_node_certificate_shared_by_several_machines_works_with_a_warning(
    nodes, tmp_path, caplog
) -> None:
    authority = Authority()
    three = nodes.start(3, A, authority.issue(tmp_path, node_name(3), also=(node_name(1003),)))
    assert "other machines" not in caplog.text, "the processes of one machine may share it"
    shared = authority.issue(tmp_path, node_name(1), also=(node_name(2),))
    one, _ = (nodes.start(n, A, shared) for n in (1, 2))
    assert await one.ask(2) == b"ping"
    assert "also names nodes of other machines (2)" in caplog.text
    assert "also names nodes of other machines (1)" in caplog.text
    authority.issue(tmp_path, node_name(3), also=(node_name(4),))
    await three.reports("new files")
    assert "also names nodes of other machines (4)" in caplog.text


@pytest.mark.usefixtures("on_request")
async def test_every_file_of_a_nodes_credentials_is_watched(nodes: Nodes, tmp_path: Path) -> None:
    tls, password = Authority().issue(tmp_path, node_name(1)), tmp_path / "password"
    key_path = tmp_path / f"{node_name(1)}.key_path"
    key = load_pem_private_key(key_path.read_bytes(), None)
    encrypted = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"open sesame"))
    key_path.write_bytes(encrypted)
    password.write_text("open sesame")
    one = nodes.start(1, A, {**tls, "key_password": f"file:{password}"})
    one.configure(A, "short")
    assert len(await reloaded()) == 1, "a refused file is watched too"
    secrets = (one.directory / name for name in ("secret", "accepted_secret"))
    assert set(watched_paths()) == {one.path, *secrets, *map(Path, tls.values()), password}


@pytest.mark.usefixtures("on_request")
async def test_each_change_of_a_nodes_credentials_is_audited_once(nodes: Nodes, tmp_path: Path) -> None:
    authority = Authority()
    one = nodes.start(1, A, authority.issue(tmp_path, node_name(1)))
    await reloaded()
    assert audited(one) == []
    one.configure(A, B)
    authority.issue(tmp_path, node_name(1))
    await reloaded()
    assert all(Secret(secret).id in one.events[0].reason for secret in (A, B))
    assert audited(one) == [("peers:cluster.secret", SUCCESS), ("peers:cluster.tls", SUCCESS)]
    for _ in range(2):
        one.configure(A, "short")
        (tmp_path / f"{node_name(1)}.cert_path").write_text("half")
        assert len(await reloaded()) == len(await reloaded()) == 2
        assert audited(one) == [("peers:cluster.secret", FAILURE), ("peers:cluster.tls", FAILURE)]
        one.configure(A, B)
        authority.issue(tmp_path, node_name(1))
        assert await reloaded() == []
        assert audited(one) == [("peers:cluster.tls", SUCCESS)]
    one.configure(A, "short")
    one.path.write_text("cluster: [")
    authority.issue(tmp_path, node_name(1))
    await reloaded()
    assert audited(one) == [
        ("peers:cluster", FAILURE),
        ("peers:cluster.secret", FAILURE),
        ("peers:cluster.tls", SUCCESS),
    ], "a broken file delays only its own part"


@pytest.mark.usefixtures("on_request")
async def test_node_remembers_its_dropped_secrets_and_restarts_only_with_accepted_ones(
    nodes: Nodes, tmp_path: Path
) -> None:
    one, third = nodes.start(1, A, Authority().issue(tmp_path, node_name(1))), new_secret()
    (tmp_path / f"{node_name(1)}.cert_path").write_text("half")  # This problem hides no other.
    for step, dropped in ((A, B), ()), ((A, third), (B,)), ((third, A), (B,)), ((third,), (B, A)):
        one.configure(*step)
        await reloaded()
        assert one.links.dropped_secret_ids == tuple(Secret(secret).id for secret in dropped)
        assert tuple(read_secrets(one.network.config_in_force().cluster)) == one.links.secret_ids
    accepted = one.network.config_in_force()
    (elsewhere := one.directory / "elsewhere").write_text(B)
    one.path.write_text(one.path.read_text().replace(str(one.directory / "secret"), str(elsewhere)))
    assert len(await reloaded()) == 2
    assert one.network.config_in_force() == accepted
    assert elsewhere in watched_paths(), "so that a mended file is seen"
    text = one.path.read_text()
    one.path.write_text("cluster: [")
    await reloaded()
    assert one.network.config_in_force() == accepted
    elsewhere.write_text(third)
    one.path.write_text(text.replace("127.0.0.1:0", "127.0.0.1:1"))
    await reloaded()
    in_force = one.network.config_in_force().cluster
    assert (in_force.secret.path, in_force.listener) == (elsewhere, accepted.cluster.listener)


@pytest.mark.usefixtures("on_request")
@pytest.mark.parametrize("source", ["nothing", "a pipe"])
async def test_secret_file_is_followed_although_the_configuration_cannot_be_read_again(
    nodes: Nodes, tasks: Tasks, source: str
) -> None:
    one = Node(nodes, 1, A, None)
    one.configure(A, B)
    os.mkfifo(pipe := one.directory / "pipe")
    live = LiveCredentials(load(one.path, {}).cluster, 1, pipe if source == "a pipe" else None, one)
    live.open(node_key(one.directory), one, lambda: None, with_rustls=False)
    tasks.spawn(live.follow(), "follow")
    await asyncio.sleep(0)
    assert pipe not in watched_paths()
    one.configure(B, A)
    assert await reloaded() == []
    assert live.current.secret.id == Secret(B).id


@pytest.mark.usefixtures("on_request")
async def test_connection_relies_on_the_secret_that_each_end_has_used(nodes: Nodes) -> None:
    two = nodes.start(2)
    two.configure(A, B)
    await reloaded()
    own = PeerCredentials(1, node_key(nodes.directory), {each.id: each for each in map(Secret, (B, A))}, None)
    await logged_in(nodes, two, own)
    two.configure(A)
    await reloaded()
    assert two.links.secrets_of_connections() == {Secret(A).id, Secret(B).id}


@pytest.mark.usefixtures("on_request")
async def test_connection_is_retired_when_an_authority_is_dropped_but_not_by_a_renewal(
    nodes: Nodes, tmp_path: Path
) -> None:
    root, other = authorities.Authority("old"), authorities.Authority("new")

    two = nodes.start(2, A, files_of(tmp_path, 2, [other, root]))
    end = await logged_in(nodes, two, credentials(1, A, files_of(tmp_path, 1, [root, other])))
    for trusted, first_frame in ([other, root], ANSWER), ([other], RETIRE):
        files_of(tmp_path, 2, trusted)
        assert await reloaded() == []
        end.send(b"ping", REQUEST, Call.SUBMIT)
        assert (await end.frame())[0] == first_frame


@pytest.mark.usefixtures("on_request")
async def test_dropping_an_authority_applies_although_the_nodes_own_certificate_stays(
    nodes: Nodes, tmp_path: Path
) -> None:
    root, other = authorities.Authority("old"), authorities.Authority("new")
    tls = files_of(tmp_path, 2, [other, root])
    two = nodes.start(2, A, tls)
    end = await logged_in(nodes, two, credentials(1, A, files_of(tmp_path, 1, [root, other])))
    write_private(Path(tls["ca_path"]), other.pem)
    assert await reloaded() == []
    end.send(b"ping", REQUEST, Call.SUBMIT)
    assert (await end.frame())[0] == RETIRE


@pytest.mark.parametrize("first_to_end", ["leaf", "issuer"])
async def test_node_logs_in_with_a_chain_which_ends_with_its_first_certificate_to_expire(
    nodes: Nodes, tmp_path: Path, first_to_end: str
) -> None:
    root, days = authorities.Authority(), {"leaf": 5, "issuer": 5, first_to_end: 2}
    issuer = authorities.Authority("issuer", root, seconds=days["issuer"] * authorities.DAY_S)
    one = nodes.start(1, A, files_of(tmp_path, 1, [root], issuer, seconds=days["leaf"] * authorities.DAY_S))
    nodes.start(2, A, files_of(tmp_path, 2, [root]))
    assert await one.ask(2) == b"ping"
    assert not one.links.certificate_expiring
    one.ahead_ms = 3 * 86_400_000
    assert one.links.certificate_expiring


@pytest.mark.usefixtures("on_request")
async def test_certificate_that_is_not_valid_yet_is_taken_over_when_it_becomes_valid(
    nodes: Nodes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rivven.peers.credentials.REREAD_S", 0)
    root = authorities.Authority()
    one = nodes.start(1, A, files_of(tmp_path, 1, [root]))
    files_of(tmp_path, 1, [root], begin=authorities.DAY_S)
    await asyncio.sleep(0)  # Its watcher starts.
    await check_all()
    one.ahead_ms = 2 * 86_400_000
    await check_all()
    assert audited(one) == [("peers:cluster.tls", FAILURE), ("peers:cluster.tls", SUCCESS)]
