"""One principal alone gets most of a pool, and never all of it."""

from __future__ import annotations

import random

import pytest

from rivven.core.fair_share import Ledger, allowance


def fill(ledger, who, bound, step=1):
    while ledger.fits(who, step, bound):
        ledger.add(who, step)
    return ledger.held(who)


def test_each_principal_can_take_at_most_nine_tenths_of_what_is_free_in_a_shared_resource_pool():
    ledger = Ledger()
    assert [fill(ledger, who, 10_000) for who in "abcde"] == [9000, 900, 90, 9, 1]
    assert ledger.used == 10_000 and not ledger.fits("f", 1, 10_000)


@pytest.mark.parametrize("bound", [1, 2, 9, 10, 11, 99, 1000])
def test_resource_pool_grants_the_same_amount_to_one_large_request_as_to_many_small_ones(bound):
    assert allowance(0, 0, bound) == fill(Ledger(), "a", bound)
    assert (allowance(0, 0, bound) == bound) == (bound < 10)


def test_amount_returned_to_a_resource_pool_can_be_taken_again_and_leaves_no_ledger_entry():
    ledger = Ledger()
    fill(ledger, "a", 100)
    before = ledger.copy()
    ledger.add("a", -90)
    assert (ledger.used, ledger.held("a"), ledger.room("a", 100)) == (0, 0, 90)
    assert (before.used, before.room("a", 100), before.room("b", 100)) == (90, 0, 9)


def test_resource_pool_above_its_limit_grants_nothing_but_accepts_returns():
    ledger = Ledger()
    ledger.add("a", 500)
    assert not ledger.fits("b", 1, 100)
    assert ledger.fits("a", 0, 100) and ledger.fits("a", -1, 100)


def test_resource_pool_admits_an_amount_exactly_if_it_fits_the_reported_free_room():
    chance, holders = random.Random(1), ["a", "b", "@x/p/User:a", "@x/p/User:b", "@y/p/User:a", "@z/p/User:a"]
    for _ in range(3000):
        ledger, bound = Ledger(), chance.choice([1, 4, 5, 9, 40, 1000])
        for who in chance.sample(holders, chance.randrange(5)):
            ledger.add(who, chance.randint(0, bound // 5))
        who, amount = chance.choice(holders), chance.randint(-1, bound // 3 + 1)
        assert ledger.fits(who, amount, bound) == (amount <= ledger.room(who, bound))
