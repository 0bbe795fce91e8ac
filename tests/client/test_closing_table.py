"""The reference's table "Closing a consumer", row by row. `make pythons` runs it with every Python."""

from __future__ import annotations

import inspect
import subprocess
import sys
from pathlib import Path

import pytest

from rivven.testing import Broker
from rivven_client import Consumer
from tests.client import loop_shapes as shapes
from tests.client.orders import Orders

pytestmark = pytest.mark.slow

REFERENCE = Path(__file__).parents[2] / "docs/reference/python-client.md"
ELSEWHERE = "in a signal handler, by any other thread or task, or at exit"
ROWS = {
    "by its reader, for example after `break`": [
        shapes.breaks,
        shapes.runs_out,
        shapes.reads_while_handling_another_error,
        shapes.breaks_out_of_a_generator,
        shapes.breaks_out_of_a_helpers_generator,
        shapes.returns_from_an_inner_loop,
        shapes.breaks_in_try,
        shapes.breaks_after_a_handled_error,
        shapes.closes_in_the_loop,
        shapes.runs_out_of_nested_wrappers,
        shapes.runs_out_of_a_generator,
        shapes.cuts_a_generator_short,
        shapes.runs_out_before_the_loop,
        shapes.takes_one_from_a_generator,
        shapes.takes_one_from_an_expression,
        shapes.breaks_through_a_generators_finally,
        shapes.breaks_out_of_a_generator_that_it_keeps,
        shapes.breaks_out_of_a_kept_generator_with_a_file,
        shapes.breaks_out_of_a_kept_generator_past_handlers_that_raise,
        shapes.breaks_out_of_a_kept_generator_for_each_file,
        shapes.lends_a_kept_generator,
        shapes.Export().breaks_out_of_a_kept_pipeline,
        shapes.calls_a_method_that_breaks_after_a_branch,
        shapes.waits_for_a_record,
        shapes.breaks_after_an_inner_async_loop,
        shapes.returns_from_async_with,
        shapes.breaks_out_of_an_async_generator,
    ],
    "by the task that opened it, after the reading task has returned": [shapes.awaits_its_reader],
    "while the reader waits for the next one": [shapes.closes_while_its_reader_waits],
    "during an exception or a cancellation, as in `finally` or `except`": [
        shapes.fails_into_finally,
        shapes.closes_in_except,
        shapes.cancels_its_reader,
    ],
    "after an exception has ended a `for` loop directly over it, even a caught one": [
        shapes.swallows_ctrl_c,
        shapes.swallows_ctrl_c_around_a_generator,
        shapes.swallows_an_error_around_nested_wrappers,
        shapes.swallows_the_error_of_a_generator,
        shapes.swallows_the_error_of_a_helper,
        shapes.swallows_the_error_of_a_helper_with_a_file,
        shapes.swallows_the_error_of_a_lent_generator,
        shapes.swallows_an_error_beside_a_file,
        shapes.swallows_an_error_instead_of_opening_a_file,
        shapes.swallows_an_error_in_its_own_open,
        shapes.lends_a_generator_again_to_a_helper_that_fails,
        shapes.leaves_the_rest_of_a_generator_to_a_helper_that_fails,
        shapes.drops_a_failed_generator_in_its_next_step,
        shapes.leaves_an_alias_to_a_helper_that_fails,
        shapes.leaves_an_inner_generator_to_a_helper_that_fails,
        shapes.leaves_a_registered_generator_to_a_helper_that_fails,
        shapes.lends_a_generator_to_each_step,
        shapes.lets_a_builtin_swallow_an_error,
        shapes.lets_a_builtin_method_swallow_an_error,
        shapes.lets_a_builtin_in_a_variable_swallow_an_error,
        shapes.lets_anext_swallow_an_error,
        shapes.lets_unpacking_swallow_an_error,
        shapes.lets_a_builtin_swallow_an_error_after_a_branch,
        shapes.swallows_a_time_out,
    ],
    "after `break` or `return` in an `except` block of that loop": [
        shapes.breaks_after_ctrl_c,
        shapes.returns_in_except,
        shapes.returns_a_value_in_except,
        shapes.returns_in_the_except_of_an_inner_loop,
        shapes.returns_in_except_through_with_and_finally,
        shapes.returns_in_a_loop_in_except,
        shapes.returns_in_the_except_of_a_generator,
        shapes.returns_in_the_except_of_a_listed_generator,
        shapes.returns_in_except_of_an_async_loop,
        shapes.returns_in_the_except_of_an_async_generator,
    ],
    "after an end of that loop that it does not recognize as clean": [
        shapes.breaks_where_only_an_error_leads,
        shapes.drops_a_kept_generator,
        shapes.swallows_an_error_after_leaving_a_kept_generator,
    ],
    ELSEWHERE: [shapes.closes_in_a_handler, shapes.closes_on_another_thread, shapes.closes_in_another_task],
}
OFFSETS = {"is committed": 2, "comes again": 1}
"""The group's offset after a first record, and a second one that was in hand."""


def promises():
    section = REFERENCE.read_text().split("## Closing a consumer")[1].split("\n## ")[0]
    rows = [line.strip("| ").split(" | ") for line in section.splitlines() if line.startswith("| ")]
    return {row: OFFSETS[outcome] for row, outcome in rows[1:]}


@pytest.fixture(scope="module")
def broker():
    with Broker() as running:
        yield running


@pytest.fixture
def orders(broker):
    return Orders(broker)


def test_every_row_has_programs():
    assert list(promises()) == list(ROWS)


def cases(*, awaited):
    return [
        pytest.param(row, shape, id=shape.__name__)
        for row, programs in ROWS.items()
        for shape in programs
        if inspect.iscoroutinefunction(shape) == awaited
    ]


def call_by_name(shape, consumer):
    """The consumer doubts a call through a variable, which may hold native code."""
    owner = getattr(shape, "__self__", shapes)
    exec(f"owner.{shape.__name__}(consumer)", {"owner": owner, "consumer": consumer})


@pytest.mark.parametrize(("row", "shape"), cases(awaited=False))
def test_close_commits_what_its_row_says(orders, row, shape):
    with orders.consumer(on_revoked=lambda _: consumer.commit()) as consumer:
        next(consumer)
        call_by_name(shape, consumer)
    assert orders.committed() == promises()[row]


@pytest.mark.parametrize(("row", "shape"), cases(awaited=True))
async def test_asyncio_close_commits_what_its_row_says(orders, row, shape):
    async with orders.consumer(Consumer) as consumer:
        await anext(consumer)
        await shape(consumer)
    assert orders.committed() == promises()[row]


@pytest.mark.parametrize("commits", [False, True])
def test_break_that_looks_like_a_failure_warns_until_the_remedy_is_applied(orders, caplog, commits):
    with orders.consumer() as consumer:
        next(consumer)
        shapes.breaks_out_of_a_kept_generator_in_an_unknown_block(consumer, commits)
    assert orders.committed() == (2 if commits else 1)
    assert caplog.text.count("call commit()") == (0 if commits else 1)


def test_clean_loop_does_not_commit_a_record_that_another_reader_took(orders):
    with orders.consumer() as consumer:
        shapes.fails_on_a_second_record_beside_a_kept_generator(consumer)
    assert orders.committed() == OFFSETS["comes again"]


def test_close_at_exit_leaves_the_record_in_hand(orders):
    program = f"""
import atexit
from rivven_client.sync import Consumer
consumer = Consumer({orders.name!r}, group={orders.name!r}, **{orders.login!r})
atexit.register(consumer.close)
next(consumer), next(consumer)
raise SystemExit
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)
    assert orders.committed() == promises()[ELSEWHERE]
