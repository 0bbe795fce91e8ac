"""One life of a single node's log on a disk that forgets."""

from __future__ import annotations

from tests.simulation.log.world import World

ACTIONS = 60


def live(world: World, actions: int = ACTIONS) -> None:
    """One life of a broker: work until it stops, cleanly or not."""
    random, wide = world.random, world.partitions > 2
    if random.random() < 0.5:
        world.files.cut_power_at = world.files.operations + random.randint(1, 150)
    for _ in range(random.randint(5, actions)):
        action = random.choices(
            (
                world.append,
                world.step,
                world.let_time_pass,
                world.delete_records,
                world.break_something,
                world.change_keys,
                world.read_back,
                world.append_to_many,
                world.slow_down,
            ),
            (5, 45, 3, 1, 3, 2, 1, 25, 3) if wide else (50, 30, 5, 3, 2, 2, 1, 0, 0),
        )[0]
        action()
        if world.offline:
            break
    if random.random() < 0.3 and not world.offline and not world.files.faults:
        world.files.cut_power_at = None
        world.stop_cleanly()
    else:
        world.crash()
