"""A consuming program, in the shape that its argument describes. It uses only the SDK's public names.

It prints the value of each record that it has processed, or copies the record in a transaction.
A line on its standard input plans a fault, and it prints STRUCK when that happens.
"""

import asyncio
import json
import os
import signal
import sys
import threading
import traceback
from contextlib import nullcontext, suppress
from types import SimpleNamespace

from rivven_client import TLS, BadValue, Consumer, OutcomeUnknown, Producer, Refused, Unavailable, sync

STRUCK = "struck"
UNEXPECTED_ERROR = 70


class Mishap(Exception):
    """An error in the program's own code."""


OUTAGES = (Unavailable, OutcomeUnknown)
EXPECTED = (Mishap, BadValue, *OUTAGES)


def say(line):
    os.write(1, f"{line}\n".encode())


class Program:
    """What both kinds of program share: the options, the format, and the planned faults."""

    def __init__(self, shape):
        self.shape = shape
        self.login = {"servers": shape.servers, "auth": tuple(shape.auth), "tls": TLS(*shape.tls)}
        self.options = self.login | shape.options
        self.options |= {"values": self, "on_assigned": self.rebalanced, "on_revoked": self.rebalanced}
        self.consumer = self.producer = None
        self.stopping = False
        self.fatal = (Mishap,) if shape.gives_up else ()
        """The errors at which the loop is left from its `except` block, as `gives_up` says."""
        self.countdowns = {}
        self.unreadable = {}
        """The values on which the format fails, until the program makes a new consumer."""
        threading.Thread(target=self.listen, daemon=True).start()

    def listen(self):
        for line in os.fdopen(0, "rb", buffering=0):
            self.countdowns.update(json.loads(line))

    def strikes(self, fault):
        if fault not in self.countdowns:
            return False
        self.countdowns[fault] -= 1
        if self.countdowns[fault]:
            return False
        del self.countdowns[fault]
        say(STRUCK)
        return True

    def dump(self, value):
        return value.encode()

    def load(self, content):
        if self.strikes("format"):
            self.unreadable[content] = Mishap
        if self.strikes("bad value"):
            self.unreadable[content] = ValueError
        if content in self.unreadable:
            raise self.unreadable[content]
        return content.decode()

    def rebalanced(self, _places):
        if self.strikes("callback"):
            raise Mishap

    def count_call(self, frame, event, _argument):
        """Python runs a signal's handler when a function begins, or when one in C has returned."""
        if event in ("call", "c_return") and "rivven_client" in frame.f_code.co_filename:
            for name in ("SIGINT", "SIGTERM"):
                if self.strikes(name):
                    sys.setprofile(None)
                    signal.raise_signal(signal.Signals[name])

    def process(self, record):
        if "SIGINT" in self.countdowns or "SIGTERM" in self.countdowns:
            sys.setprofile(self.count_call)
        if self.strikes("body"):
            raise Mishap
        if self.producer is not None:
            self.producer.send(self.shape.sink, record.value.encode())
        say(record.value)

    def set_aside(self, error):
        """Reading on after a bad value passes its record, so the program must deal with that itself."""
        if self.producer is not None or not self.shape.goes_on:
            raise error
        say(error.record.value.decode())

    def catching(self):
        """As `except KeyboardInterrupt: pass` before a `finally`, whose close then sees no exception."""
        if self.shape.closing == "except, finally":
            return suppress(KeyboardInterrupt, asyncio.CancelledError, *EXPECTED)
        return nullcontext()

    def tolerating(self, *errors):
        return suppress(*errors) if self.shape.goes_on else nullcontext()


class Blocking(Program):
    def run(self):
        signal.signal(signal.SIGINT, self.interrupted)
        signal.signal(signal.SIGTERM, self.terminated)
        if not self.shape.sink:
            self.serve()
            return
        with sync.Producer(transactional_id=self.shape.name, **self.login) as self.producer:
            self.serve()

    def interrupted(self, *_):
        self.stopping = True  # A close that fails would replace the exception by one that is tolerated.
        raise KeyboardInterrupt

    def terminated(self, *_):
        self.stopping = True
        if self.shape.on_sigterm == "close" and self.consumer is not None:
            self.consumer.close()
        if self.shape.on_sigterm != "flag":
            sys.exit()

    def serve(self):
        while not self.stopping:
            with self.tolerating(*EXPECTED):
                self.unreadable.clear()
                self.consumer = sync.Consumer(self.shape.source, **self.options)
                if self.shape.closing == "with":
                    with self.consumer:
                        self.handle([])  # The reference advises an empty transaction before the first read.
                        self.read()
                    return
                try:
                    with self.catching():
                        self.read()
                    return
                finally:
                    if self.shape.closing != "never":
                        self.consumer.close()

    def read(self):
        while True:
            try:
                self.iterate()
            except BadValue as error:
                self.set_aside(error)
            else:
                return

    def iterate(self):
        size = self.shape.batch
        for taken in self.consumer.batches(size) if size else self.consumer:
            try:
                self.handle(taken if size else [taken])
            except self.fatal as error:
                if self.shape.gives_up == "break":
                    break
                return repr(error)
            if self.stopping:
                break
        return None

    def handle(self, records):
        if self.producer is None:
            for record in records:
                self.process(record)
            return
        with self.tolerating(Mishap, *OUTAGES), self.producer.transaction() as transaction:
            transaction.consumed(self.consumer)
            for record in records:
                self.process(record)


class Asynchronous(Program):
    """Ctrl-C cancels its task at the next `await`, and so do two of its handlers of SIGTERM."""

    def run(self):
        asyncio.run(self.main())

    async def main(self):
        self.task = asyncio.current_task()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, self.terminated)
        if not self.shape.sink:
            await self.serve()
            return
        async with Producer(transactional_id=self.shape.name, **self.login) as self.producer:
            await self.serve()

    def terminated(self):
        self.stopping = True
        if self.shape.on_sigterm == "close" and self.consumer is not None:
            self.closer = asyncio.create_task(self.consumer.close())
            self.closer.add_done_callback(lambda _: self.task.cancel())
        elif self.shape.on_sigterm != "flag":
            self.task.cancel()

    async def serve(self):
        while not self.stopping and not self.task.cancelling():
            with self.tolerating(*EXPECTED):
                self.unreadable.clear()
                self.consumer = Consumer(self.shape.source, **self.options)
                if self.shape.closing == "with":
                    async with self.consumer:
                        await self.handle([])
                        await self.read()
                    return
                try:
                    with self.catching():
                        await self.read()
                    return
                finally:
                    if self.shape.closing != "never":
                        await self.consumer.close()

    async def read(self):
        size = self.shape.batch
        source = self.consumer.batches(size) if size else self.consumer
        loop = self.poll if self.shape.patience_s else self.iterate
        while True:
            try:
                await loop(source)
            except BadValue as error:
                self.set_aside(error)
            else:
                return

    async def iterate(self, source):
        async for taken in source:
            try:
                await self.handle(taken if self.shape.batch else [taken])
            except self.fatal as error:
                if self.shape.gives_up == "break":
                    break
                return repr(error)
            if self.stopping:
                break
        return None

    async def poll(self, source):
        while not self.stopping:
            try:
                async with asyncio.timeout(self.shape.patience_s):
                    taken = await anext(source)
            except TimeoutError:
                continue
            except StopAsyncIteration:
                return
            try:
                await self.handle(taken if self.shape.batch else [taken])
            except self.fatal:
                return

    async def handle(self, records):
        if self.producer is None:
            await self.process_all(records)
            return
        with self.tolerating(Mishap, *OUTAGES):
            async with self.producer.transaction() as transaction:
                transaction.consumed(self.consumer)
                await self.process_all(records)

    async def process_all(self, records):
        for record in records:
            await asyncio.sleep(0.001 if self.stopping else 0)  # The work may outlast a close.
            self.process(record)


def main():
    shape = SimpleNamespace(**json.loads(sys.argv[1]))
    program = (Blocking if shape.blocking else Asynchronous)(shape)
    try:
        program.run()
    except EXPECTED:
        raise
    except Exception as error:
        if isinstance(error, Refused) and program.stopping and shape.sink and shape.on_sigterm == "close":
            raise  # The handler has closed the consumer of an open transaction.
        traceback.print_exc()
        sys.exit(UNEXPECTED_ERROR)


if __name__ == "__main__":
    main()
