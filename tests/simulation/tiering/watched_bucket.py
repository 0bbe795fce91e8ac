"""A simulated bucket that checks every change of its objects, and each node's slow way to it."""

from __future__ import annotations

import asyncio
from functools import partial

from rivven.remote import manifest_writer
from rivven.remote.bucket import NoVerdict
from rivven.remote.manifest import HEAD_NAME, decode_head, decode_page


class WatchedObjects(dict):
    """The objects of a `FakeBucket`. A broken rule is noted in `complaints`, because callers catch errors."""

    def __init__(self, clock, in_use):
        super().__init__()
        self.clock, self.in_use, self.complaints = clock, in_use, []
        self.heads, self.pieces, self.listed, self.unlisted_at = {}, {}, {}, {}
        self.ends = {}
        """The highest end that each folder has had."""

    def require(self, condition, complaint):
        if not condition:
            self.complaints.append(complaint)

    def __setitem__(self, key, content):
        super().__setitem__(key, content)
        if key.endswith(f"/{HEAD_NAME}"):
            self.head_written(folder := key.removesuffix(HEAD_NAME), decode_head(folder, content))

    def head_written(self, folder, head):
        self.ends[folder] = max(head.end, self.ends.get(folder, 0))
        if not self.in_use(folder):
            return
        old, pieces = self.heads.get(folder, head), []
        self.require(head.epoch >= old.epoch, "an earlier leader has written the head")
        went_back = head.end < old.end or head.start < old.start
        self.require(not went_back, "the head went back")
        for page in head.pages:
            if content := self.get(folder + page.name):
                pieces += decode_page(folder, page, content)
        pieces += head.pieces
        listed = {folder + span.name for span in (*head.pages, *pieces)}
        self.require(listed <= self.keys(), "the head lists an object that is missing")
        self.unlisted_at |= dict.fromkeys(self.listed.get(folder, set()) - listed, self.clock.monotonic())
        self.heads[folder], self.pieces[folder], self.listed[folder] = head, pieces, listed

    def pop(self, key, default):
        folder = key[: key.rindex("/") + 1]
        self.require(key != folder + HEAD_NAME or not self.in_use(folder), "a head in use was deleted")
        if not self.in_use(folder):
            for table in (self.heads, self.pieces, self.listed):
                table.pop(folder, None)
        self.require(key not in self.listed.get(folder, ()), "a listed object was deleted")
        if key in self.unlisted_at and folder in self.heads:
            waited = self.clock.monotonic() - self.unlisted_at[key]
            self.require(
                waited >= manifest_writer.DELETE_DELAY_SECONDS, "an object was deleted under its readers"
            )
        return super().pop(key, default)

    def unlisted(self):
        listed = {key for keys in self.listed.values() for key in keys}
        return {key for key in self.keys() - listed if self.in_use(key) and not key.endswith(f"/{HEAD_NAME}")}


class Way:
    """One process's calls of the bucket. They take time in both directions, and now and then a long time."""

    def __init__(self, world):
        self.world, self.cut = world, False

    def __getattr__(self, name):
        return partial(self.call, getattr(self.world.bucket, name))

    async def call(self, method, *args, **more):
        await self.travel()
        if self.cut:
            raise NoVerdict("no route to the bucket")
        try:
            return await method(*args, **more)
        finally:
            await self.travel()

    async def travel(self):
        await asyncio.sleep(self.world.random.choice((0.3, 1.5)) if self.world.unlucky() else 0.002)
