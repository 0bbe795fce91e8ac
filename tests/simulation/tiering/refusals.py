"""Makes the simulated bucket refuse uploads, and the metadata refuse commands."""

from rivven.errors import RivvenError
from rivven.remote.bucket import NoVerdict


def refuse_pieces(world):
    """Returns the function that lets them through again."""
    put = world.bucket.put

    async def throttled(key, *more, **conditions):
        if "/0/0" in key:
            raise NoVerdict("slow down")
        return await put(key, *more, **conditions)

    world.bucket.put = throttled
    return lambda: setattr(world.bucket, "put", put)


async def no_quorum(_command):
    raise RivvenError("no quorum")
