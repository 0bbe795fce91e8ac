"""Large frames reserve their memory before they arrive and give it back once."""

from rivven.api.memory_budget import MemoryBudget
from rivven.server.frame_memory import LEASED_FRAME_BYTES, LEASED_UNAUTHENTICATED_FRAME_BYTES, FrameMemory

MIB = 1 << 20


class World:
    def __init__(self) -> None:
        self.requests, self.unauthenticated = MemoryBudget(MIB), MemoryBudget(MIB)
        self.granted = 0
        self.memory = FrameMemory(self.requests, self.unauthenticated)

    def grant(self) -> None:
        self.granted += 1


def test_small_frames_need_no_memory_reservation() -> None:
    world = World()
    world.memory.expect(LEASED_FRAME_BYTES, world.grant, known=True)
    world.memory.expect(LEASED_UNAUTHENTICATED_FRAME_BYTES, world.grant, known=False)
    assert (world.requests.used_bytes, world.unauthenticated.used_bytes) == (0, 0)


def test_large_frame_holds_its_reserved_memory_until_it_is_answered() -> None:
    world = World()
    world.memory.expect(500_000, world.grant, known=True)
    world.memory.expect(500_000, world.grant, known=True)  # told again while it arrives
    assert world.requests.used_bytes == 500_000
    world.memory.arrived(7)
    world.memory.answered(6)
    assert world.requests.used_bytes == 500_000
    world.memory.answered(7)
    assert world.requests.used_bytes == 0


def test_large_request_frame_waits_until_the_memory_budget_has_room() -> None:
    world = World()
    others: list[object] = []
    world.requests.lease_exactly(MIB, others.append)
    world.memory.expect(500_000, world.grant, known=True)
    assert world.memory.waiting
    assert world.granted == 0
    others[0].release()  # type: ignore[attr-defined]
    assert not world.memory.waiting
    assert world.granted == 1
    world.memory.release_all()
    assert world.requests.used_bytes == 0


def test_request_frame_cancelled_while_waiting_for_memory_reserves_nothing() -> None:
    world = World()
    others: list[object] = []
    world.unauthenticated.lease_exactly(MIB, others.append)
    world.memory.expect(500_000, world.grant, known=False)
    world.memory.release_all()
    others[0].release()  # type: ignore[attr-defined]
    assert world.unauthenticated.used_bytes == 0
    assert world.granted == 0
