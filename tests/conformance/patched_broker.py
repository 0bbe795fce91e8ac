"""`rivven server` with one more check and one change of reading, both made in the topic handle alone.

It also prints a line for each Produce and Fetch that is decoded, which tells a test the way a request took.
"""

import sys

from rivven.api.fetch import FetchHandler
from rivven.api.produce import ProduceHandler
from rivven.api.topic_log_access import TopicHandle
from rivven.errors import InvalidRecord
from rivven.records.batch import HEADER_BYTES, assemble_batch, iterate_batches
from rivven_cli.main import run

shipped_check, shipped_read = TopicHandle.check, TopicHandle.read


def check(self, indexes, batches, *more, **named):
    checked = shipped_check(self, indexes, batches, *more, **named)
    for place, batch in enumerate(batches):
        if b"forbidden" in bytes(batch):
            checked.unready[place] = InvalidRecord("it does not match the schema")
    return checked


async def read(self, *arguments, **named):
    buffers, size, aborted = await shipped_read(self, *arguments, **named)
    data = b"".join(buffers)
    masked = [
        assemble_batch(header, data[at + HEADER_BYTES : at + header.size_bytes].replace(b"secret", b"******"))
        for at, header in iterate_batches(data)
    ]
    return masked, size, aborted


def announced(handler):
    def handle(self, context, *more):
        print(f"decoded for {context.client_id}", flush=True)
        return handler(self, context, *more)

    return handle


def main():
    TopicHandle.check, TopicHandle.read, TopicHandle._is_sent_as_stored = check, read, False
    ProduceHandler.start, FetchHandler.fetch = announced(ProduceHandler.start), announced(FetchHandler.fetch)
    sys.exit(run(sys.argv[1:]))
