"""Budgets: shares never starve anybody, whole leases come in order, everything is given back."""

import pytest

from rivven.api.memory_budget import Lease, MemoryBudget


def test_one_memory_grant_is_at_most_a_quarter_of_the_free_budget() -> None:
    budget = MemoryBudget(1000)
    lease = budget.lease_fair_share(900, floor=10)
    assert lease.granted == 250
    assert budget.used_bytes == 250
    lease.release()
    lease.release()
    assert budget.used_bytes == 0


def test_hundred_stalled_large_fetches_stay_within_the_memory_budget_plus_their_minimum_grants() -> None:
    total, floor = 256 << 20, 1 << 20
    budget = MemoryBudget(total)
    leases = [budget.lease_fair_share(50 << 20, floor) for _ in range(100)]
    assert budget.used_bytes <= total + 100 * floor
    assert all(lease.granted >= floor for lease in leases)


def test_exhausted_memory_budget_still_grants_the_minimum_but_never_more_than_requested() -> None:
    budget = MemoryBudget(100)
    budget.lease_exactly(100, lambda lease: None)
    assert budget.lease_fair_share(500, floor=40).granted == 40
    assert budget.lease_fair_share(7, floor=40).granted == 7


@pytest.mark.parametrize("used", [0, 50, 200, 1500])
def test_memory_lease_is_adjusted_to_the_bytes_actually_used_even_beyond_its_grant(used: int) -> None:
    budget = MemoryBudget(1000)
    lease = budget.lease_fair_share(200, floor=1)
    lease.settle(used)
    assert budget.used_bytes == used
    lease.release()
    assert budget.used_bytes == 0


def test_full_memory_leases_wait_in_order_and_a_cancelled_waiter_is_skipped() -> None:
    budget = MemoryBudget(100)
    granted: list[tuple[str, Lease]] = []
    first: list[Lease] = []
    budget.lease_exactly(80, first.append)

    def second(lease: Lease) -> None:
        granted.append(("second", lease))

    def third(lease: Lease) -> None:
        granted.append(("third", lease))

    def fourth(lease: Lease) -> None:
        granted.append(("fourth", lease))

    budget.lease_exactly(50, second)
    budget.lease_exactly(60, third)
    budget.lease_exactly(10, fourth)
    assert not granted, "a small one must not overtake: it would starve the large ones"
    budget.forget(second)
    first[0].release()
    assert [name for name, _ in granted] == ["third", "fourth"]
    assert budget.waiting == 0


def test_principal_whose_frames_wait_for_memory_does_not_block_other_principals() -> None:
    budget, greedy, other = MemoryBudget(100), [], []
    for _ in range(20):
        budget.lease_exactly(10, greedy.append, "greedy")
    for _ in range(2):
        budget.lease_exactly(10, other.append, "other")
    assert (len(greedy), len(other), budget.waiting) == (9, 1, 12)
    other[0].release()
    assert (len(greedy), len(other)) == (9, 2)


def test_one_clients_unread_responses_leave_others_more_than_the_minimum_memory_grant() -> None:
    budget = MemoryBudget(256 << 20)
    for _ in range(1000):
        budget.lease_fair_share(50 << 20, 1 << 20, "greedy")
    assert budget.lease_fair_share(50 << 20, 1 << 20, "other").granted > 6 << 20


def test_frame_larger_than_the_memory_budget_is_admitted_alone() -> None:
    budget = MemoryBudget(100)
    got: list[Lease] = []
    budget.lease_exactly(500, got.append)
    assert got[0].granted == 500
    budget.lease_exactly(1, got.append)
    assert len(got) == 1
    got[0].release()
    assert len(got) == 2
