"""With `commit="on_next"`, only asking for more, `commit()` and a transaction mark what is in hand."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from contextlib import suppress
from itertools import islice
from types import SimpleNamespace

import pytest

from rivven.testing import Broker
from rivven_client import BadValue, Consumer, sync
from tests.client.orders import Orders
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def broker():
    with Broker() as running:
        yield running


@pytest.fixture
def orders(broker):
    return Orders(broker)


@pytest.mark.parametrize("batches", [False, True])
@pytest.mark.parametrize(("commits", "committed"), [(False, 1), (True, 2)])
def test_last_item_needs_a_commit(orders, batches, commits, committed):
    with orders.consumer(commit="on_next") as consumer:
        for _ in islice(consumer.batches(1) if batches else consumer, 2):
            pass
        if commits:
            consumer.commit()
    assert orders.committed() == committed


@pytest.mark.parametrize("batches", [False, True])
@pytest.mark.parametrize(("commits", "committed"), [(False, 1), (True, 2)])
async def test_last_awaited_item_needs_a_commit(orders, batches, commits, committed):
    async with orders.consumer(Consumer, commit="on_next") as consumer:
        await anext(consumer)
        async for _ in consumer.batches(1) if batches else consumer:
            break
        if commits:
            await consumer.commit()
    assert orders.committed() == committed


@pytest.mark.parametrize(("commit", "committed"), [("on_next", 2), ("processed", 3), ("manual", 1)])
def test_each_mode_marks_what_the_reference_says(orders, commit, committed):
    with orders.consumer(commit=commit) as consumer:
        next(consumer)
        consumer.commit()
        next(consumer)
        next(consumer)
    assert orders.committed() == committed


def test_transaction_marks_what_is_in_hand(orders):
    with (
        sync.Producer(transactional_id=orders.name, **orders.login) as producer,
        orders.consumer(commit="on_next") as consumer,
    ):
        next(consumer)
        with producer.transaction() as transaction:
            transaction.consumed(consumer)
        next(consumer)
    until(lambda: orders.committed() == 1, why=orders.committed)


def test_timer_and_other_calls_leave_what_is_in_hand(orders):
    consumer = orders.consumer(commit="on_next", commit_every_s=0.05, on_revoked=lambda _: consumer.commit())
    list(islice(consumer, 10))
    with consumer:
        consumer.pause()
        consumer.resume()
        consumer.lag()
        consumer.seek(orders.name, 1, 0)
        until(lambda: orders.committed() == 9, why=orders.committed)
    assert orders.committed() == 9


async def test_entering_the_block_asks_for_nothing(orders):
    consumer = orders.consumer(Consumer, commit="on_next")
    await anext(consumer)
    async with consumer:
        pass
    assert orders.committed() == 0


async def test_wait_that_times_out_has_asked_and_skips_nothing(orders):
    async with orders.consumer(Consumer, commit="on_next", commit_every_s=0.05) as consumer:
        for _ in range(10):
            await anext(consumer)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(consumer), 0.05)
        orders.write(["new"])
        assert (await anext(consumer)).value == b"new"
    assert orders.committed() == 10


@pytest.mark.parametrize("batches", [False, True])
@pytest.mark.parametrize(("asks_again", "committed"), [(False, 10), (True, 11)])
def test_bad_value_is_in_hand(orders, batches, asks_again, committed):
    orders.write(["no number", 11])
    with orders.consumer(commit="on_next", values=SimpleNamespace(load=int, dump=bytes)) as consumer:
        items = consumer.batches() if batches else consumer
        with suppress(BadValue):
            list(items)
        if asks_again:
            next(items)
    assert orders.committed() == committed


SPIED_READER = """
import asyncio, builtins, sys

seen = set()
real_import, real_getframe = builtins.__import__, sys._getframe

def note(what):
    frame = real_getframe(2)
    while frame.f_globals.get("__name__") == "inspect":
        frame = frame.f_back
    if frame.f_globals.get("__name__", "").startswith("rivven_client"):
        seen.add(what)

def spy_import(name, *arguments, **options):
    if name == "dis":  # asyncio has loaded it, so sys.modules does not tell who uses it.
        note("dis")
    return real_import(name, *arguments, **options)

def spy_getframe(depth=0):
    note("frames")
    return real_getframe(depth + 1)

builtins.__import__, sys._getframe = spy_import, spy_getframe
from rivven_client import Consumer, sync

with sync.Consumer(TOPIC, **OPTIONS) as consumer:
    for items in consumer, consumer.batches(1):
        for _ in items:
            break

async def read():
    async with Consumer(TOPIC, **OPTIONS) as consumer:
        for items in consumer, consumer.batches(1):
            async for _ in items:
                break

asyncio.run(read())
print(*sorted(seen))
"""


@pytest.mark.parametrize(("commit", "seen"), [("on_next", []), ("processed", ["dis", "frames"])])
def test_only_the_default_reads_frames_and_bytecode(orders, commit, seen):
    options = {"group": orders.name, "commit": commit, **orders.login}
    program = f"TOPIC, OPTIONS = {orders.name!r}, {options!r}\n{SPIED_READER}"
    output = subprocess.check_output([sys.executable, "-c", program], text=True, timeout=60)
    assert output.split() == seen
