"""What changes is put in force and told; what is broken is told once and changes nothing."""

from __future__ import annotations

import asyncio
import logging
import os
import time
from pathlib import Path

import pytest

from rivven.config.models import Config
from rivven.core.start_failures import ExitCode, StartFailed, failures_of
from rivven.core.tasks import Tasks
from rivven.core.watched_files import INTERVAL_S
from rivven.tls import material as tls_material
from tests.shipped.authority import DAY_S, Authority
from tests.unit.tls.material import World


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> World:
    monkeypatch.setattr(tls_material, "PAUSE_S", 0.01)
    return World(tmp_path)


async def test_listeners_share_their_tls_section_which_is_read_once(world: World) -> None:
    assert world.section("one") is world.section("two") is world.tls.of_admin()
    assert world.section("mtls") is not world.section("one")
    assert world.section("mtls").where == "listeners.mtls.tls"
    assert set(world.tls.server_chains()) == {"server.tls", "listeners.mtls.tls"}


async def test_admin_api_may_have_its_own_tls_certificate(tmp_path: Path) -> None:
    pair = {"cert_path": str(tmp_path / "leaf.crt"), "key_path": str(tmp_path / "leaf.key")}
    world = World(tmp_path, tls=pair)
    section = world.tls.of_admin()
    assert section is not None
    assert section.where == "admin.tls"


async def test_broken_certificate_and_key_pair_stops_the_start(world: World) -> None:
    (world.directory / "leaf.key").unlink()
    with pytest.raises(StartFailed, match=r"server\.tls\.key_path") as refused:
        world.section("one")
    assert refused.value.exit_code is ExitCode.CONFIG


async def test_changed_tls_file_is_reloaded_in_every_section_that_names_it(world: World) -> None:
    before = world.section("one").context(), world.section("mtls").context()
    leaf = world.root.issue()
    world.write(leaf)
    await world.tls.poll_once()
    assert world.section("one").context() is not before[0]
    assert world.section("mtls").context() is not before[1]
    assert world.tls.server_chains() == {
        "server.tls": leaf.ders,
        "listeners.mtls.tls": leaf.ders,
    }
    assert world.metric("rivven_tls_reloads_total") == {
        ("server.tls", "success"): 1,
        ("server.tls", "failure"): 0,
        ("listeners.mtls.tls", "success"): 1,
        ("listeners.mtls.tls", "failure"): 0,
    }
    assert [(event.action, event.resource, event.result) for event in world.trail.events] == [
        ("reload", "tls:server.tls.cert_path", "success"),
        ("reload", "tls:listeners.mtls.tls.cert_path", "success"),
    ]
    assert not world.told, "nobody is trusted less"


async def test_broken_certificate_pair_is_logged_once_and_flagged_until_fixed(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    section = world.section("one")
    before = section.context()
    (world.directory / "leaf.crt").write_bytes(b"half")
    for _ in range(3):
        await world.tls.poll_once()
        (world.directory / "leaf.crt").touch()
    assert section.context() is before
    lines = [record.message for record in caplog.records if record.levelno == logging.ERROR]
    path = world.directory / "leaf.crt"
    assert lines == [
        f"server.tls.cert_path: {path}: holds no PEM certificate; the previous version stays in use"
    ]
    assert world.metric("rivven_tls_refused") == {("server.tls",): 1}
    assert world.metric("rivven_tls_reloads_total")[("server.tls", "failure")] == 1
    (event,) = world.trail.events
    assert (event.action, event.result) == ("reload", "failure")
    assert "holds no PEM certificate" in event.reason
    caplog.set_level(logging.INFO)
    world.write(world.root.issue())
    await world.tls.poll_once()
    assert world.metric("rivven_tls_refused") == {("server.tls",): 0}
    assert "the files of server.tls are sound again" in caplog.messages
    assert section.context() is not before


async def test_briefly_half_written_certificate_pair_raises_no_alarm(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    section, leaf = world.section("one"), world.root.issue()
    before = section.context()
    (world.directory / "leaf.crt").write_bytes(leaf.pem)
    looks = []
    whole = section.read_again

    def read_again(now_ms: int) -> object:
        looks.append(whole(now_ms))
        (world.directory / "leaf.key").write_bytes(leaf.key_pem)
        return looks[-1]

    monkeypatch.setattr(section, "read_again", read_again)
    await world.tls.poll_once()
    assert "is not the key of the certificate" in looks[0].problems[0]
    assert section.context() is not before
    assert world.metric("rivven_tls_reloads_total")[("server.tls", "failure")] == 0


async def test_client_certificates_are_rechecked_after_the_ca_or_crl_files_change(world: World) -> None:
    world.section("mtls")
    alice = world.clients.issue("alice")
    (world.directory / "crl.pem").write_bytes(world.clients.crl(alice))
    await world.tls.poll_once()
    assert world.told == ["listeners.mtls.tls.crl_path changed"]
    (world.directory / "ca.crt").write_bytes(world.clients.pem + Authority("more").pem)
    await world.tls.poll_once()
    assert world.told[1:] == ["listeners.mtls.tls.ca_path changed"]


async def test_expiry_metrics_follow_the_certificates_in_use(world: World) -> None:
    world.section("mtls")
    days = world.metric("rivven_tls_expiry_days")
    assert days[("listeners.mtls.tls.cert_path",)] == pytest.approx(5, abs=0.01)
    assert days[("listeners.mtls.tls.ca_path",)] == pytest.approx(10, abs=0.01)
    assert world.metric("rivven_tls_crl_days")[("listeners.mtls.tls.crl_path",)] == pytest.approx(1, abs=0.01)
    world.write(world.root.issue(seconds=2 * DAY_S))
    (world.directory / "crl.pem").write_bytes(world.clients.crl(seconds=3 * DAY_S))
    await world.tls.poll_once()
    days = world.metric("rivven_tls_expiry_days")
    assert days[("listeners.mtls.tls.cert_path",)] == pytest.approx(2, abs=0.01)
    assert world.metric("rivven_tls_crl_days")[("listeners.mtls.tls.crl_path",)] == pytest.approx(3, abs=0.01)


async def test_crl_expiry_takes_effect_at_the_moment_it_expires(world: World) -> None:
    world.clock.stopped_at = time.time()  # The list must not run out before it is watched.
    (world.directory / "crl.pem").write_bytes(world.clients.crl(seconds=1.5))
    world.section("mtls")
    tasks, told = Tasks(), asyncio.Event()
    world.tls.trust_changed.append(lambda _why: told.set())
    world.tls.follow(tasks)
    try:
        await asyncio.sleep(0)
        world.clock.stopped_at = None
        await asyncio.wait_for(told.wait(), 10)
    finally:
        await tasks.cancel_all()
    (why,) = world.told
    assert why == (
        "listeners.mtls.tls.crl_path: the CRL of CN=clients has expired: its certificates are refused"
    )
    assert world.trail.events[0].reason == why
    assert world.metric("rivven_tls_crl_days")[("listeners.mtls.tls.crl_path",)] < 0


async def test_tls_reload_sees_changes_behind_kubernetes_symlinks(world: World, tmp_path: Path) -> None:
    """`leaf.crt` -> `..data/leaf.crt`, `..data` -> a directory by its time."""
    mount = tmp_path / "mount"
    for number in (1, 2):
        world.root.issue().write(mount / f"..{number}", "leaf")
    os.symlink("..1", mount / "..data")
    for name in ("leaf.crt", "leaf.key"):
        (world.directory / name).unlink()
        os.symlink(mount / "..data" / name, world.directory / name)
    section = world.section("one")
    before = section.context()
    os.symlink("..2", mount / "..new")
    os.replace(mount / "..new", mount / "..data")
    await world.tls.poll_once()
    assert section.context() is not before
    assert not world.metric("rivven_tls_reloads_total")[("server.tls", "failure")]


async def test_not_yet_valid_certificate_is_loaded_once_it_becomes_valid(world: World) -> None:
    """As from an authority whose clock is ahead of ours; nobody touches the files again."""
    section = world.section("one")
    world.section("mtls")
    before = section.context()
    leaf = world.root.issue(begin=120.0)
    world.write(leaf)
    world_crl = world.clients.crl(begin=600.0)
    (world.directory / "crl.pem").write_bytes(world_crl)
    await world.tls.poll_once()
    assert section.context() is before
    assert world.metric("rivven_tls_refused") == {("server.tls",): 1, ("listeners.mtls.tls",): 1}

    async def minute() -> None:
        world.tls.retry_refused_files()
        for _ in range(round(tls_material.REREAD_S / INTERVAL_S)):
            await world.tls.poll_once()

    await minute()
    assert section.context() is before
    world.clock.ahead_s = 601.0
    await minute()
    assert world.tls.server_chains() == {"server.tls": leaf.ders, "listeners.mtls.tls": leaf.ders}
    assert world.metric("rivven_tls_refused") == {("server.tls",): 0, ("listeners.mtls.tls",): 0}
    assert world.metric("rivven_tls_reloads_total")[("server.tls", "failure")] == 1, "told once"
    assert world.told == ["listeners.mtls.tls.crl_path changed"]


async def test_restart_may_lose_only_a_name_that_is_no_longer_advertised(world: World) -> None:
    world.section("one")
    world.write(world.root.issue(dns=["other.test"], addresses=[]))
    [failure] = failures_of(world.tls.replacement_checks(world.config))
    assert "not for 127.0.0.1" in failure.reason
    renamed = world.settings()
    for port, listener in enumerate(renamed["listeners"], 1):
        listener["advertised"] = f"other.test:{port}"
    assert failures_of(world.tls.replacement_checks(Config.model_validate(renamed))) == []


async def test_restart_with_an_older_crl_keeps_a_certificate_revoked(world: World) -> None:
    world.section("mtls")
    alice = world.clients.issue("alice")
    (world.directory / "crl.pem").write_bytes(world.clients.crl(alice, begin=-30))
    await world.tls.poll_once()
    (world.directory / "crl.pem").write_bytes(world.clients.crl(begin=-600))
    world.tls = tls_material.TlsMaterial(
        world.config, world.clock, world.metrics, world.trail, world.expiries
    )
    assert "is revoked" in world.section("mtls").trust().verify(alice.ders, world.clock.now_ms()).reason


async def test_refused_tls_files_are_retried_periodically(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    tasks, retries = Tasks(), asyncio.Semaphore(0)
    monkeypatch.setattr(tls_material, "TRY_AGAIN_S", 0)
    monkeypatch.setattr(world.tls, "retry_refused_files", retries.release)
    world.tls.follow(tasks)
    try:
        for _ in range(2):
            assert await asyncio.wait_for(retries.acquire(), 10)
    finally:
        await tasks.cancel_all()
