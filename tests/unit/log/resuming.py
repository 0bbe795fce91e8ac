"""A log that was killed, with or without a resume point."""

from rivven.log.segment import segment_path
from tests.unit.log.harness import DIRECTORY, batch_of, broker

SEGMENT = segment_path(DIRECTORY, 0)
BATCHES = 40
SIZE = len(batch_of(bytes(1000)))


def fill(b, first=0, count=BATCHES):
    b.commit(*(batch_of(bytes(1000), producer_id=7, sequence=n) for n in range(first, first + count)))


def idle(b):
    for _ in range(5):
        b.threads.advance(11)


def killed(*, saved=True, recent=0, **arguments):
    with broker(**arguments) as b:
        fill(b)
        if saved:
            idle(b)
        fill(b, BATCHES, recent)
    return b.files
