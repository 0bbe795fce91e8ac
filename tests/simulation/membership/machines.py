"""What nodes run on: a loop in virtual time, disks that lose pages, and links that honour the roster.

Every callback of the loop belongs to the process in `CURRENT`, so a whole process can be paused or killed.
"""

from __future__ import annotations

import asyncio
import copy
from collections import deque
from contextlib import suppress
from contextvars import ContextVar
from types import SimpleNamespace

from rivven.cluster.peer_interfaces import Call, Incompatible, Peer, Unanswered, Unreachable
from rivven.errors import RivvenError
from rivven.log import framed_file
from rivven.testing.files import CrashFiles

CURRENT = ContextVar("process", default=None)
KEY = "/data/peer.key"


class Loop(asyncio.BaseEventLoop):
    """Jumps to the next timer instead of waiting for it."""

    def __init__(self):
        super().__init__()
        self.now = 0.0
        self._selector = SimpleNamespace(select=self.wait)

    def time(self):
        return self.now

    def wait(self, timeout):
        self.now += timeout + 1e-6

    def _process_events(self, events):
        pass

    def _write_to_self(self):
        pass

    def call_soon(self, callback, *args, context=None):
        return super().call_soon(self.gate, callback, args, context=context)

    def call_at(self, when, callback, *args, context=None):
        return super().call_at(when, self.gate, callback, args, context=context)

    def gate(self, callback, args):
        process = CURRENT.get()
        if process is not None and process.paused:
            process.held.append((callback, args))
        else:
            callback(*args)

    def create_task(self, coro, **options):
        task = super().create_task(coro, **options)
        if (process := CURRENT.get()) is not None:
            process.tasks[task] = None
            task.add_done_callback(process.tasks.pop)
            if process.dead:
                self.call_soon(task.cancel)
        return task


class Disk(CrashFiles):
    """`records` stands for the content of the one partition. `fuse` counts operations up to a power cut."""

    records = fuse = 0

    def copy(self):
        other = copy.deepcopy(self)
        other.fuse = 0
        other.restart()
        return other

    def _operate(self, operation, path):
        self.fuse -= 1
        if self.fuse == 0:
            CURRENT.get().kill(power=True)
        super()._operate(operation, path)


class Threads:
    """Implements `workers.threads.Threads` and its workers."""

    def __init__(self, loop):
        self.loop, self.process, self.jobs = loop, CURRENT.get(), deque()
        self.post = self.soon = loop.call_soon

    def later(self, seconds, callback):
        return self.loop.call_later(seconds, lambda: self.process.dead or callback())

    def worker(self, name, size=1):
        return Threads(self.loop)

    def submit(self, job):
        self.jobs.append(job)
        self.loop.call_later(self.process.world.delay(), self.work)

    def work(self):
        if self.process.disk_hangs and not self.process.dead:
            self.loop.call_later(0.5, self.work)
        elif self.jobs:
            self.jobs.popleft()()

    def close(self):
        while self.jobs:
            self.jobs.popleft()()


class PeerCalls:
    """Stands in for `PeerNetwork`. As there, both ends judge a peer at the login and at `recheck`."""

    secret_ids = ("secret",)
    certificate_expiring = False

    def __init__(self, *_):
        self.process = CURRENT.get()
        self.world, self.address = self.process.world, self.process.host.address
        self.roster, self.handlers, self.refusing, self.arrivals = None, {}, {}, {}
        self.serve = self.handlers.__setitem__
        self.lanes = {}
        """By node id: the other end, and both ends as they were at the login."""

    def derived_keys(self, purpose):
        return {"secret": bytes(32)}

    def bind(self):
        self.world.ports[self.address] = self

    def open(self, roster, tasks, trail):
        disk = self.process.disk
        if not disk.exists(KEY):
            framed_file.replace(disk, KEY, self.world.random.randbytes(32))
        self.roster, self.fingerprint = roster, disk.content(KEY).hex()

    async def close(self):
        self.unbind()

    def unbind(self):
        if self.bound:
            del self.world.ports[self.address]

    @property
    def bound(self):
        return self.world.ports.get(self.address) is self

    def peer(self):
        return Peer(self.process.host.id, self.fingerprint, self.roster.cluster_id, self.roster.hello(), "")

    def refuses(self, node_id):
        return self.refusing.get(node_id, "") == self.roster.address_of(node_id)

    def recheck(self):
        for links in self.world.ports.values():
            for node_id, (other, client, server) in list(links.lanes.items()):
                if (
                    self in (links, other)
                    and other.bound
                    and self.roster.refusal(server if links is self else client)
                ):
                    del links.lanes[node_id]

    def connect(self, address, node_id=None):
        other = self.world.ports.get(address)
        self.refusing.pop(node_id, None)
        if not self.bound or not self.world.connects(self.address, address):
            raise Unreachable("no route")
        if other is None:
            self.refusing[node_id] = address
        if other is None or other.roster is None or other.process.paused:
            raise Unreachable("nobody answers")
        client, server = self.peer(), other.peer()
        if len({client.cluster_id, server.cluster_id} - {""}) > 1:
            raise Incompatible("another cluster")
        return other, client, server

    def lane(self, node_id):
        if node_id not in self.lanes or not self.lanes[node_id][0].bound:
            other, client, server = lane = self.connect(self.roster.address_of(node_id), node_id)
            if server.node_id != node_id or any([other.roster.refusal(client), self.roster.refusal(server)]):
                raise Unreachable("refused")
            other.refusing.pop(client.node_id, None)
            self.lanes[node_id] = lane
        return self.lanes[node_id]

    def send(self, other, callback):
        world = self.world
        if self.bound and world.connects(self.address, other.address):
            at = max(self.arrivals.get(other, 0) + 1e-6, world.loop.now + world.delay())
            self.arrivals[other] = at
            world.loop.call_at(at, lambda: other.bound and callback(), context=other.process.context)

    def cast(self, node_id, call, message):
        self.world.calls[call] += 1
        with suppress(Unreachable):
            other, client, _ = self.lane(node_id)
            if handler := other.handlers.get(call):
                self.send(other, lambda: handler(client, memoryview(message)))
        return True

    async def call(self, node_id, call, request, seconds):
        return await self.ask(self.lane(node_id), call, request, min(seconds, 10))

    async def handshake(self, address, request, seconds):
        lane = self.connect(address)
        return lane[2], await self.ask(lane, Call.GREET, request, seconds)

    async def ask(self, lane, call, request, seconds):
        (other, client, _), loop = lane, self.world.loop
        self.world.calls[call] += 1
        if call not in other.handlers:
            raise Unreachable("it is still starting")
        future = loop.create_future()

        async def answer():
            try:
                result = b"".join(await other.handlers[call](client, memoryview(b"".join(request))))
            except RivvenError as error:
                result = RivvenError(error.message, error.code)
            other.send(self, lambda: future.done() or future.set_result(result))

        self.send(other, lambda: loop.create_task(answer()))
        timer = loop.call_later(seconds, lambda: future.done() or future.set_result(Unanswered("no answer")))
        result = await future
        timer.cancel()
        if isinstance(result, RivvenError):
            raise result
        return memoryview(result)
