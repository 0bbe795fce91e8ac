"""One node's real supervisor, sessions and metadata on the simulated clock.

The test plays Raft and the other nodes, so a simulated second costs a small part of what it costs in `world`.
"""

import asyncio
from types import SimpleNamespace

from rivven.cluster.membership.heartbeats import Heartbeats, NodeHeartbeat
from rivven.cluster.membership.process_stalls import Stalls
from rivven.cluster.membership.supervisor import Supervisor
from rivven.cluster.metadata.nodes import LEVELS, UpgradeCluster, node_of
from rivven.config.cluster import ClusterConfig
from rivven.core.agreed_clock import AgreedClock
from rivven.core.tasks import Tasks
from rivven.errors import RivvenError
from tests.simulation.membership.machines import Loop
from tests.unit.cluster.metadata.controller import Controller

STEP = 0.1


class Raft:
    """Stands in for `RaftMember`, and is its own status. It only notes a transfer of the leadership."""

    term = 1
    changing = False
    takes_voters = True

    def __init__(self, voters, learners):
        self.leader, self.voters, self.learners = voters[0], set(voters), set(learners)
        self.matched, self.successors = {}, []

    def status(self):
        return self

    def change_members(self, voters, learners):
        if voters != self.voters and not self.takes_voters:
            return False
        self.voters, self.learners = voters, learners
        return True

    def transfer_to(self, member):
        self.successors.append(node_of(member))


class ControllerNode(Controller):
    """Node 1, which leads. It also stands in for `MetadataLog` and its runner. Nodes 1 to 3 vote at first."""

    leads, leader, applied_index = True, 1, 0
    wall_offset_ms = 0
    failing = False
    """Whether commands fail without an effect."""

    def __init__(self, nodes=3, racks="", **settings):
        self.loop, self.tasks, self.on_commit = Loop(), Tasks(), []
        self.beats = {}
        """By node id: the fields in which its heartbeats differ from healthy ones. None silences it."""
        self.refusing, self.contacted, self.submitted, self.confirmed = set(), set(), [], {}
        self.committing = asyncio.Event()
        self.committing.set()
        super().__init__(nodes, racks)
        self.do(UpgradeCluster(LEVELS[1]))
        members = [node.member for node in self.image.nodes.by_id.values()]
        self.member, self.retiring_members = Raft(members[:3], members[3:]), set()
        self.runner, self.committed, self.stepped_at = self, self.machine, {}
        self.config = ClusterConfig.model_construct(**settings)
        self.clock, self.stalls = AgreedClock(self, clustered=True), Stalls(self)
        self.links = SimpleNamespace(refuses=self.refusing.__contains__, serve=lambda call, handler: None)
        roster = SimpleNamespace(state=SimpleNamespace(member=members[0]), proof=str)
        self.heartbeats = Heartbeats(self, roster, self.links, self.clock, self.tasks)
        self.loop.run_until_complete(self._start())

    async def _start(self):
        self.supervisor = Supervisor(
            self.config, self, self.heartbeats, self, self.links, self.clock, self.tasks
        )

    def close(self):
        self.loop.run_until_complete(self.tasks.cancel_all())
        self.loop.close()

    # -- what the supervisor uses ----------------------------------------------------------------------------

    def monotonic(self):
        return self.loop.now

    def now_ms(self):
        return 1_800_000_000_000 + self.wall_offset_ms + int(self.loop.now * 1000)

    expiry_ms = now_ms

    def retiring(self):
        return self.retiring_members

    async def contact_silent(self, silent):
        self.contacted.update(silent)

    async def submit(self, command):
        self.submitted.append(command)
        await self.committing.wait()
        if self.failing:
            raise RivvenError("the quorum does not answer")
        return self.do(command)

    def do(self, command):
        outcome = self.machine.decide(command, 0, self.now_ms())
        for event in outcome.events:
            self.machine.apply(event)
        self.applied_index += 1
        for listener in self.on_commit:
            listener(outcome.events)
        return outcome.replies[0][1]

    # -- what a test uses ------------------------------------------------------------------------------------

    def enrol(self, node_id):
        return super().enrol(node_id, levels=LEVELS)

    def register(self, node_id, **fields):
        return super().register(node_id, levels=LEVELS, **fields)

    def join(self, node_id, rack=None):
        self.enrol(node_id)
        self.register(node_id, rack=rack)

    def run(self, duty):
        self.loop.call_soon(self.tasks.spawn, duty, "a further duty")

    def wait(self, seconds):
        self.loop.run_until_complete(self._pass(seconds))

    async def _pass(self, seconds):
        for _ in range(round(seconds / STEP)):
            self.stalls.stalled_seconds_since(self.loop.now)  # As at each tick of the metadata log.
            for node in self.image.nodes.by_id.values():
                if node.alive and (fields := self.beats.get(node.node_id, {})) is not None:
                    healthy = {"epoch": node.epoch, "applied": self.applied_index}
                    beat = NodeHeartbeat(counter=0, now_ms=0, secret_ids=(), **healthy | fields)
                    self.confirmed[node.node_id] = self.heartbeats._record_heartbeat(node.node_id, beat)
            await asyncio.sleep(STEP)

    def stall(self, seconds):
        """Stops the process for so long. That also skips a long time at no cost."""
        self.stalls.stalled_seconds_since(self.loop.now)
        self.loop.now += seconds

    def wait_until(self, moment, running=0.5):
        """Skips to shortly before a time of the clock, and runs from there."""
        self.stall(moment - running - self.loop.now)
        self.wait(running)

    def commands(self, kind):
        return [command for command in self.submitted if isinstance(command, kind)]

    alive = property(lambda self: self.image.nodes.alive)
    voters = property(lambda self: set(map(node_of, self.member.voters)))
    learners = property(lambda self: set(map(node_of, self.member.learners)))
