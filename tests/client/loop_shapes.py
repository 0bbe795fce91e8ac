"""Ways to stop reading. Each function takes one record or batch from its consumer, which is then closed."""

# ruff: noqa: RET503, ASYNC100 - each shape is meant as it stands

import asyncio
import os
import signal
import threading
from contextlib import aclosing, closing, nullcontext, suppress
from itertools import chain, islice
from types import FunctionType


def work(fails=False):
    if fails:
        raise KeyError


def breaks(consumer):
    for _ in consumer:
        break


def runs_out(consumer):
    for _ in islice(consumer, 1):
        pass


def reads_while_handling_another_error(consumer):
    try:
        raise KeyError
    except KeyError:
        breaks(consumer)
        consumer.close()


def fails_into_finally(consumer):
    with suppress(KeyError), closing(consumer):
        next(consumer.batches())
        raise KeyError


def swallows_ctrl_c(consumer):
    with suppress(KeyboardInterrupt):
        for _ in enumerate(consumer.batches()):
            raise KeyboardInterrupt


def breaks_after_ctrl_c(consumer):
    for _ in consumer:
        try:
            raise KeyboardInterrupt
        except KeyboardInterrupt:
            break


def values_of(consumer):
    for record in consumer:
        yield record.value


def breaks_out_of_a_generator(consumer):
    for _ in values_of(consumer):
        break


def swallows_ctrl_c_around_a_generator(consumer):
    with suppress(KeyboardInterrupt):
        for _ in values_of(consumer):
            raise KeyboardInterrupt


def closes_in_a_handler(consumer):
    next(consumer)
    former = signal.signal(signal.SIGUSR1, lambda *_: consumer.close())
    signal.raise_signal(signal.SIGUSR1)
    signal.signal(signal.SIGUSR1, former)


def closes_on_another_thread(consumer):
    next(consumer)
    closer = threading.Thread(target=consumer.close)
    closer.start()
    closer.join()


def breaks_out_of_a_helpers_generator(consumer):
    breaks(values_of(consumer))


def returns_from_an_inner_loop(consumer):
    for batch in consumer.batches(1):
        for record in batch:
            with nullcontext():
                return record.value


def breaks_in_try(consumer):
    for _ in enumerate(consumer, start=1):
        try:
            work()
            break
        except KeyError:
            return
        finally:
            work()


def breaks_after_a_handled_error(consumer):
    for record in consumer:
        with suppress(KeyError):
            work(fails=True)
        if record:
            break


def closes_in_the_loop(consumer):
    for _ in consumer:
        consumer.close()


def runs_out_of_nested_wrappers(consumer):
    for _ in zip(range(1), enumerate(chain(consumer), 1), strict=False):
        pass


def runs_out_of_a_generator(consumer):
    for _ in values_of(islice(consumer, 1)):
        pass


def cuts_a_generator_short(consumer):
    for _ in islice(values_of(consumer), 1):
        pass


def runs_out_before_the_loop(consumer):
    for _ in sorted([record.value for record in islice(consumer, 1)]):
        pass


def takes_one_from_a_generator(consumer):
    next(values_of(consumer))


def takes_one_from_an_expression(consumer):
    next(record.value for record in consumer)


def breaks_through_a_generators_finally(consumer):
    def traced():
        for record in consumer:
            try:
                yield record
            finally:
                work()

    for _ in traced():
        break


def breaks_out_of_a_generator_that_it_keeps(consumer):
    values = values_of(consumer)
    for _ in values:
        break
    consumer.close()


def breaks_out_of_a_kept_generator_with_a_file(consumer):
    values = values_of(consumer)
    with open(os.devnull, "ab") as file, open(str(os.devnull), mode="rb"):
        for value in values:
            file.write(value)
            break


def breaks_out_of_a_kept_generator_past_handlers_that_raise(consumer):
    values = values_of(consumer)
    with suppress(KeyError):
        work(fails=True)
    try:
        for _ in values:
            break
    except KeyError as error:
        raise ValueError from error
    finally:
        work()


def lends_a_kept_generator(consumer):
    values = values_of(consumer)
    breaks(values)


def breaks_out_of_a_kept_generator_in_an_unknown_block(consumer, commits=False):
    values = values_of(consumer)
    with suppress(KeyError):
        for _ in values:
            if commits:
                consumer.commit()
            break


def fails_with_a_file(values):
    with open(os.devnull):
        for _ in values:
            work(fails=True)


def swallows_the_error_of_a_helper_with_a_file(consumer):
    with suppress(KeyError):
        fails_with_a_file(values_of(consumer))


def swallows_the_error_of_a_lent_generator(consumer):
    values = values_of(consumer)
    with suppress(KeyError):
        fails_with_a_file(values)


def swallows_an_error_beside_a_file(consumer):
    values = values_of(consumer)
    with suppress(KeyError), open(os.devnull):
        for _ in values:
            work(fails=True)


def swallows_an_error_instead_of_opening_a_file(consumer):
    values = values_of(consumer)
    with suppress(KeyError) if values else open(os.devnull):
        for _ in values:
            work(fails=True)


def swallows_an_error_in_its_own_open(consumer):
    names = globals() | {"open": lambda _: suppress(KeyError)}
    FunctionType(fails_with_a_file.__code__, names)(values_of(consumer))


def swallows_an_error_after_leaving_a_kept_generator(consumer):
    values = values_of(consumer)
    for _ in values:
        break
    with suppress(KeyError):
        work(fails=True)


def parts_of(consumer):
    for record in consumer:
        yield record.key
        yield record.value


def fails_quietly(values):
    with suppress(KeyError):
        fails_with_a_file(values)


def lends_a_generator_again_to_a_helper_that_fails(consumer):
    parts = parts_of(consumer)
    breaks(parts)
    fails_quietly(parts)


def leaves_the_rest_of_a_generator_to_a_helper_that_fails(consumer):
    parts = parts_of(consumer)
    with open(os.devnull):
        for _ in parts:
            break
    fails_quietly(parts)


def leaves_an_alias_to_a_helper_that_fails(consumer):
    parts = parts_of(consumer)
    alias = parts
    breaks(parts)
    fails_quietly(alias)


def passed_through(values):
    for value in values:  # noqa: UP028 - a stage with a loop of its own
        yield value


def leaves_an_inner_generator_to_a_helper_that_fails(consumer):
    outer = passed_through(inner := parts_of(consumer))
    breaks(outer)
    fails_quietly(inner)


def registered(values, registry):
    registry.append(values)
    return values


def leaves_a_registered_generator_to_a_helper_that_fails(consumer):
    registry = []
    parts = registered(parts_of(consumer), registry)
    breaks(parts)
    fails_quietly(registry[0])


def lends_a_generator_to_each_step(consumer):
    parts = parts_of(consumer)
    for step in breaks, fails_quietly:
        step(parts)


def stops_with_a_file(consumer):
    values = values_of(consumer)
    with open(os.devnull):
        for _ in values:
            raise StopIteration


def lets_a_builtin_swallow_an_error(consumer):
    list(map(stops_with_a_file, [consumer]))


def lets_a_builtin_method_swallow_an_error(consumer):
    rows = []
    rows.extend(map(stops_with_a_file, [consumer]))


def lets_a_builtin_in_a_variable_swallow_an_error(consumer, collect=list):
    collect(map(stops_with_a_file, [consumer]))


def lets_anext_swallow_an_error(consumer):
    class Pages:
        async def __anext__(self):
            values = values_of(consumer)
            with open(os.devnull):  # noqa: ASYNC230
                for _ in values:
                    raise StopAsyncIteration

    async def read():
        await anext(Pages(), None)
        consumer.close()

    asyncio.run(read())


def lets_unpacking_swallow_an_error(consumer):
    return [*map(stops_with_a_file, [consumer])]


def lets_a_builtin_swallow_an_error_after_a_branch(consumer):
    list(map(stops_with_a_file, [consumer] if consumer else []))


def calls_a_method_that_breaks_after_a_branch(consumer):
    Export().breaks_out_of_a_kept_pipeline(consumer or None)


def fails_on_a_second_record_beside_a_kept_generator(consumer):
    def take_and_fail():
        with suppress(KeyError):
            work(fails=next(consumer))

    values = values_of(consumer)
    breaks(values)
    take_and_fail()


class Export:
    def values(self, consumer):
        yield from consumer

    def breaks_out_of_a_kept_pipeline(self, consumer):
        values = self.values(consumer)
        rows = passed_through(values=values)
        with open(os.devnull):
            for _ in enumerate(islice(rows, 5), start=1):
                break
        work()


def breaks_out_of_a_kept_generator_for_each_file(consumer):
    parts = parts_of(consumer)
    for path in os.devnull, os.devnull:
        with open(path):
            for _ in parts:
                break


def drops_a_failed_generator_in_its_next_step(consumer):
    kept = [values_of(consumer)]
    for step in (lambda: fails_with_a_file(kept[0]), lambda: kept.remove(kept[0])):
        with suppress(KeyError):
            step()


def closes_in_except(consumer):
    try:
        next(consumer)
        work(fails=True)
    except KeyError:
        consumer.close()


def swallows_an_error_around_nested_wrappers(consumer):
    with suppress(KeyError):
        for _ in islice(enumerate(consumer), 5):
            work(fails=True)


def swallows_the_error_of_a_generator(consumer):
    def parsed():
        for _ in consumer:
            yield work(fails=True)

    with suppress(KeyError):
        for _ in parsed():
            pass


def returns_in_except(consumer):
    for _ in consumer:
        try:
            work(fails=True)
        except KeyError:
            return


def returns_a_value_in_except(consumer):
    for record in consumer:
        try:
            work(fails=True)
        except KeyError as error:
            return record.offset, str(error)


def returns_in_the_except_of_an_inner_loop(consumer):
    for batch in consumer.batches():
        for _ in batch:
            try:
                work(fails=True)
            except KeyError:
                return 1


def returns_in_except_through_with_and_finally(consumer):
    for record in consumer:
        with nullcontext():
            try:
                work(fails=True)
            except KeyError:
                if record:
                    return record.offset
            finally:
                work()


def returns_in_a_loop_in_except(consumer):
    for _ in consumer:
        try:
            work(fails=True)
        except KeyError as error:
            for argument in (*error.args, None):
                return argument


def stored(consumer):
    for batch in consumer.batches():
        try:
            work(fails=True)
        except KeyError:
            return
        yield batch


def returns_in_the_except_of_a_generator(consumer):
    for _ in stored(consumer):
        pass


def returns_in_the_except_of_a_listed_generator(consumer):
    list(stored(consumer))


def breaks_where_only_an_error_leads(consumer):
    for batch in consumer.batches():
        try:
            work(fails=bool(batch))
            continue
        except KeyError:
            work()
        break


def drops_a_kept_generator(consumer):
    values = values_of(consumer)
    for _ in values:
        try:
            work(fails=True)
        except KeyError:
            return


def swallows_the_error_of_a_helper(consumer):
    def fails(values):
        for _ in values:
            work(fails=True)

    with suppress(KeyError):
        fails(values_of(consumer))


async def waits_for_a_record(consumer):
    await asyncio.wait_for(anext(consumer), 30)


async def awaits_its_reader(consumer):
    async def read():
        async for _ in consumer:
            return

    await asyncio.create_task(read())


async def swallows_a_time_out(consumer):
    with suppress(TimeoutError):
        async for _ in consumer.batches():
            await asyncio.wait_for(asyncio.Event().wait(), 0)


async def cancels_its_reader(consumer):
    async def read():
        await waits_for_a_record(consumer)
        reader.cancel()
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()

    reader = asyncio.create_task(read())
    await reader


async def closes_in_another_task(consumer):
    await anext(consumer)
    await asyncio.create_task(consumer.close())


async def breaks_after_an_inner_async_loop(consumer):
    async def parts():
        yield 1

    async for _ in consumer:
        async for _ in parts():
            await asyncio.sleep(0)
        break


async def returns_from_async_with(consumer):
    async for batch in consumer.batches(1):
        async with asyncio.timeout(30):
            return len(batch)


async def breaks_out_of_an_async_generator(consumer):
    async def values():
        async for record in consumer:
            yield record.value

    async with aclosing(values()) as source:
        async for _ in source:
            break


async def returns_in_except_of_an_async_loop(consumer):
    async for batch in consumer.batches():
        for _ in batch:
            try:
                async with asyncio.timeout(30):
                    work(fails=True)
            except KeyError:
                await asyncio.sleep(0)
                return len(batch)


async def returns_in_the_except_of_an_async_generator(consumer):
    async def stored():
        async for batch in consumer.batches():
            try:
                work(fails=True)
            except KeyError:
                return
            yield batch

    async for _ in stored():
        pass


async def closes_while_its_reader_waits(consumer):
    await anext(consumer)
    await consumer.pause()
    reader = asyncio.ensure_future(anext(consumer, None))
    await asyncio.sleep(0)
    await consumer.close()
    await reader
