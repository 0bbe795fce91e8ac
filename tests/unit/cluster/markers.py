"""Ends a transaction in one partition, without a coordinator."""


async def write_marker(partition, producer_id, producer_epoch, marker, now_ms):
    """Appends a marker, and returns its offset once it is committed."""
    partition.check_replicas()
    offset = partition.append_marker(producer_id, producer_epoch, marker, now_ms)
    await partition.wait_committed(offset)
    return offset
