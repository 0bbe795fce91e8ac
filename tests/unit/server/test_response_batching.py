"""The answers that leave together at the end of a turn."""

import asyncio

from rivven.audit.request_context import CURRENT
from rivven.server.response_batching import ResponseBatcher
from tests.unit.waiting import until


async def test_failed_send_does_not_block_the_other_responses_of_the_loop_turn() -> None:
    loop, first, sent, errors = asyncio.get_running_loop(), ResponseBatcher(), [], []
    loop.set_exception_handler(lambda _loop, facts: errors.append(type(facts["exception"])))
    for send in (lambda: sent.append(1), lambda: 1 / 0, lambda: sent.append(2)):
        first.later(loop, send)
    assert first.taken and not sent
    await until(lambda: sent == [1, 2])
    assert errors == [ZeroDivisionError] and not first.taken


async def test_batched_response_sends_do_not_inherit_the_context_of_the_first_request() -> None:
    first, seen = ResponseBatcher(), []
    token = CURRENT.set(object())
    first.later(asyncio.get_running_loop(), lambda: seen.append(CURRENT.get()))
    CURRENT.reset(token)
    await until(lambda: seen)
    assert seen == [None]
