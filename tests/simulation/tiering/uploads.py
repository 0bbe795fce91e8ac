"""Fills a simulated tiered topic, and lists what it has in the bucket."""

from __future__ import annotations

TIERED = {"remote_storage_enable": "true", "remote_log_delete_on_disable": "true"}


async def uploaded(world):
    await world.produce((b"key", bytes(7000)))
    await world.until(lambda: world.head() and world.head().end == world.leader().log_end_offset)
    return world.folder()


def objects_in(world, folder):
    return [key for key in world.objects if key.startswith(folder)]
