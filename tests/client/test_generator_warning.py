"""A close that commits what a generator has taken warns, unless it has seen the loop end cleanly."""

from contextlib import suppress

import pytest

from rivven.testing import Broker
from rivven_client import Consumer
from tests.client.loop_shapes import values_of
from tests.client.orders import Orders

REMEDY = 'commit="on_next"'


@pytest.fixture(scope="module")
def broker():
    with Broker() as running:
        yield running


@pytest.fixture
def orders(broker):
    return Orders(broker)


def fails_on(records):
    with suppress(KeyboardInterrupt):
        for _ in records:
            raise KeyboardInterrupt


def batches_of(consumer):
    yield from consumer.batches(1)


def asks_for_each(consumer):
    while True:
        yield next(consumer)


@pytest.mark.parametrize(
    "generator",
    [
        values_of,
        pytest.param(batches_of, marks=pytest.mark.medium),
        pytest.param(asks_for_each, marks=pytest.mark.medium),
        pytest.param(lambda consumer: (each for each in consumer), marks=pytest.mark.medium, id="expression"),
    ],
)
def test_close_warns_once_if_it_commits_the_record_of_a_kept_generator(orders, caplog, generator):
    with orders.consumer() as consumer:
        kept = generator(consumer)
        fails_on(kept)
        consumer.close()
    assert (orders.committed(), caplog.text.count(REMEDY)) == (1, 1)


def leaves_the_rest_to_a_helper(consumer):
    kept = values_of(consumer)
    for _ in kept:
        break
    fails_on(kept)


def fails_after_next(consumer):
    with suppress(KeyError):
        next(values_of(consumer))
        raise KeyError


def breaks(consumer):
    for _ in values_of(consumer):
        break


def breaks_out_of_a_kept_one(consumer):
    kept = values_of(consumer)
    for _ in kept:
        break


def commits_before_the_break(consumer):
    kept = values_of(consumer)
    for _ in kept:
        consumer.commit()
        break
    return kept


@pytest.mark.medium
@pytest.mark.parametrize(
    ("program", "committed", "warnings"),
    [
        ("leaves_the_rest_to_a_helper", 2, 1),
        ("fails_after_next", 1, 1),
        ("breaks", 1, 0),
        ("breaks_out_of_a_kept_one", 1, 0),
        ("commits_before_the_break", 1, 0),
    ],
)
def test_close_warns_only_if_nothing_shows_the_success(orders, caplog, program, committed, warnings):
    with orders.consumer() as consumer:
        # The consumer doubts a call through a variable. The result may keep a generator until the close.
        _result = eval(f"{program}(consumer)", globals(), {"consumer": consumer})
    assert (orders.committed(), caplog.text.count(REMEDY)) == (committed, warnings)


@pytest.mark.medium
@pytest.mark.parametrize("commit", ["on_next", "manual"])
def test_other_modes_commit_nothing_in_hand_and_do_not_warn(orders, caplog, commit):
    with orders.consumer(commit=commit) as consumer:
        kept = values_of(consumer)
        fails_on(kept)
    assert not orders.committed()
    assert REMEDY not in caplog.text


@pytest.mark.medium
async def test_close_warns_of_an_async_generator(orders, caplog):
    async def records_of(consumer):
        async for record in consumer:
            yield record

    async with orders.consumer(Consumer) as consumer:
        with suppress(KeyError):
            async for _ in records_of(consumer):
                raise KeyError
    assert (orders.committed(), caplog.text.count(REMEDY)) == (1, 1)
