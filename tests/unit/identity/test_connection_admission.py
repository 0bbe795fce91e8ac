"""What peers may use before they have proved who they are."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

from rivven.identity import connection_admission as module
from rivven.identity.connection_admission import Admission, peer_of
from rivven.types import Principal


def admission(total: int = 10, each: int = 3) -> Admission:
    return Admission(
        max_connections=total,
        max_connections_per_ip=each,
        handshake_timeout_s=10.0,
        authentication_timeout_s=30.0,
    )


def test_admission_limits_connections_per_address() -> None:
    door = admission()
    assert [door.admit("10.0.0.1") for _ in range(3)] == [None] * 3
    assert door.admit("10.0.0.1") == "10.0.0.1 holds 3 connections already (limits.max_connections_per_ip)"
    assert door.admit("10.0.0.2") is None
    door.release("10.0.0.1")
    assert door.admit("10.0.0.1") is None


def test_admission_limits_connections_in_total() -> None:
    door = admission(total=4, each=4)
    assert [door.admit(f"10.0.0.{i}") for i in range(4)] == [None] * 4
    assert door.admit("10.0.0.9") == "all 4 connections are in use (limits.max_connections)"
    assert door.connections == 4
    door.release("10.0.0.2")
    assert door.admit("10.0.0.9") is None


def test_refused_connection_does_not_count_against_the_connection_limits() -> None:
    door = admission(total=2, each=1)
    door.admit("10.0.0.1")
    for _ in range(5):
        assert door.admit("10.0.0.1") is not None
    assert door.connections == 1
    door.release("10.0.0.1")
    assert door.connections == 0
    with pytest.raises(ValueError, match="because none was admitted"):
        door.release("10.0.0.1")


def test_admission_keeps_no_state_for_disconnected_peers() -> None:
    door = admission(total=1000)
    for i in range(300):
        host = f"10.0.{i // 250}.{i % 250}"
        door.admit(host)
        door.release(host)
    assert door._per_origin == {}


def test_connection_limit_key_unmaps_ipv4_and_reduces_ipv6_to_its_64_bit_prefix() -> None:
    assert peer_of("::ffff:10.0.0.1") == peer_of("10.0.0.1") == "10.0.0.1"
    assert peer_of("fe80::1%eth0") == "fe80::/64"
    assert peer_of("::1") == "::/64"
    assert peer_of("local") == "local"


def test_repeated_failed_logins_are_answered_with_growing_delays() -> None:
    door = admission()
    delays = [door.authentication_failed("10.0.0.1", now) for now in range(8)]
    assert delays == [0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 4.0, 4.0]
    assert door.authentication_failed("10.0.0.2", 8) == 0.1, "others are not punished"


def test_failed_logins_are_forgotten_after_a_quiet_minute() -> None:
    door = admission()
    for _ in range(5):
        door.authentication_failed("10.0.0.1", 0.0)
    assert door.authentication_failed("10.0.0.1", 60.0) == 3.2
    assert door.authentication_failed("10.0.0.1", 120.1) == 0.1


def test_number_of_remembered_login_failures_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "FAILING_PEERS_MAX", 100)
    door = admission()
    door.authentication_failed("192.0.2.1", 0.0)
    for i in range(150):
        door.authentication_failed(f"10.0.0.{i}", 1.0)
    assert len(door._failures) == 100
    assert door.authentication_failed("192.0.2.1", 2.0) == 0.1, "the longest silent one was forgotten"


def test_flood_of_failed_logins_stays_cheap_and_bounded() -> None:
    door = admission()
    assert {door.authentication_failed("10.0.0.1", 0.0) for _ in range(10_000)} <= {
        0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 4.0,
    }  # fmt: skip


def test_delayed_login_failures_are_bounded_per_address(monkeypatch: pytest.MonkeyPatch) -> None:
    """So that they cannot use up the connections of an address that others log in from."""
    monkeypatch.setattr(module, "FAILURES_HELD_PER_PEER_MAX", 2)
    door = admission()
    assert door.hold_failure("10.0.0.1")
    assert door.hold_failure("::ffff:10.0.0.1")
    assert not door.hold_failure("10.0.0.1")
    assert door.hold_failure("10.0.0.2")
    door.failure_answered("10.0.0.1")
    assert door.hold_failure("10.0.0.1")
    for host in ("10.0.0.1", "10.0.0.1", "10.0.0.2"):
        door.failure_answered(host)
    assert door._held == {}


@dataclass(eq=False)
class Guest:
    """A connection as admission sees it."""

    door: Admission
    host: str
    opened_at: float = 0.0
    authenticated: bool = False
    closed: str = ""

    def __post_init__(self) -> None:
        assert self.door.admit(self.host) is None
        self.door.track_unauthenticated(self, self.host)

    def abort(self, reason: str) -> None:
        self.closed = reason
        self.door.untrack_unauthenticated(self, self.host)
        self.door.release(self.host)


def test_unauthenticated_connection_is_evicted_when_its_address_is_at_the_limit() -> None:
    door = admission(each=3)
    user = Guest(door, "10.0.0.1", authenticated=True)
    early = Guest(door, "10.0.0.1")
    elsewhere = Guest(door, "10.0.0.2")
    late = Guest(door, "10.0.0.1", opened_at=1.5)
    assert door.admit("10.0.0.1") is not None
    assert not door.make_room("10.0.0.1", 1.9), "it may be logging in"
    assert door.make_room("10.0.0.1", 2.0)
    assert [bool(item.closed) for item in (user, early, elsewhere, late)] == [False, True, False, False]
    newcomer = Guest(door, "10.0.0.1", opened_at=2.0)
    assert not door.make_room("10.0.0.1", 3.0)
    assert door.make_room("10.0.0.1", 3.5)
    assert late.closed
    newcomer.authenticated = True
    assert not door.make_room("10.0.0.1", 9.0), "who has logged in stays"


def test_unauthenticated_connection_is_evicted_when_the_broker_is_at_the_limit() -> None:
    door = admission(total=3)
    user, first, second = (Guest(door, f"10.0.0.{number}", opened_at=number) for number in range(3))
    user.authenticated = True
    assert door.admit("10.0.0.9") is not None
    assert door.make_room("10.0.0.9", 9.0)
    assert [bool(item.closed) for item in (user, first, second)] == [False, True, False]
    assert door.admit("10.0.0.9") is None


def test_admission_keeps_no_state_for_closed_unauthenticated_connections() -> None:
    door = admission()
    for number in range(100):
        guest = Guest(door, f"10.0.0.{number}", authenticated=number % 2 == 0)
        door.make_room(guest.host, 0.0)
        guest.abort("done")
    assert door.connections == 0
    assert not door._unauthenticated
    assert not door._unauthenticated_of


def test_each_ipv6_address_has_the_connection_limit_and_its_prefix_a_larger_one() -> None:
    door = admission(total=100, each=2)
    hosts = [f"2001:db8:1:2::{number}" for number in range(1, module.ADDRESSES_PER_SITE + 1)]
    guests = [Guest(door, hosts[0], authenticated=True) for _ in range(2)]
    assert door.admit(hosts[0]).startswith("2001:db8:1:2::1 holds 2 connections already")
    guests += [Guest(door, host, authenticated=True) for host in hosts[1:] * 2]
    assert door.admit("2001:db8:1:2::99").startswith("2001:db8:1:2::/64 holds 16 connections already")
    guests.append(Guest(door, "2001:db8:1:3::1"))
    for guest in guests:
        guest.abort("the end")
    assert (door._per_origin, door._unauthenticated_of) == ({}, {})


def test_connections_without_a_login_count_by_ipv6_prefix() -> None:
    door = admission(total=100, each=2)
    first, second = Guest(door, "2001:db8::1"), Guest(door, "2001:db8::2")
    assert door.admit("2001:db8::3").startswith("2001:db8::/64 holds 2 connections without a login")
    assert door.make_room("2001:db8::3", 10.0) and first.closed
    Guest(door, "2001:db8::3")
    second.authenticated = True
    assert door.admit("2001:db8::4") is None


def test_full_ipv6_address_evicts_no_stranger_of_its_neighbour() -> None:
    door = admission(total=100, each=2)
    neighbour = Guest(door, "2001:db8::2")
    for _ in range(2):
        Guest(door, "2001:db8::1", authenticated=True)
    assert door.admit("2001:db8::1") is not None
    assert not door.make_room("2001:db8::1", 10.0)
    assert not neighbour.closed


def test_principal_has_its_share_of_an_ipv6_address_and_of_its_prefix() -> None:
    shares, ann = admission(total=1000, each=10).fair_shares, Principal("User", "ann")

    def taken(host: str) -> int:
        return sum(shares.take(object(), ann, host) is None for _ in range(10))

    assert [taken(f"2001:db8::{number}") for number in range(1, 10)] == [9] * 8 + [0]
