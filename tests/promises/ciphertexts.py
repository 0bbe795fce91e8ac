"""Finds the ciphertexts in a broker's files, by docs/internals/formats.md and without the broker's code.

Segment headers and batches are found by their magic and CRC in any file. So the search also covers copies, as
in the write-ahead log, and in files that are added later.
"""

import base64
import json
import re
from collections import defaultdict
from struct import unpack_from

from crc32c import crc32c

NONCE_BYTES = 12


def ciphertexts(name, content):
    """Yields (kind, nonce and ciphertext) for everything that is encrypted in a file."""
    yield from _of_segments(content)
    if content.startswith(b"RVNJ\2"):
        yield from _of_journal(content)
    elif content.startswith(b"RVKS"):
        yield "secret", content[12:-4]
    elif content.startswith(b"RVKT"):
        yield "topic key", base64.b64decode(json.loads(content[12:-4])["wrapped"])
    elif name == "encryption.key":
        yield "metadata key", base64.b64decode(json.loads(content)["wrapped"])


def kinds_with_a_repeated_nonce(found):
    """Nonces are 96 random bits, so none occurs twice even under different keys."""
    by_nonce = defaultdict(set)
    for kind, sealed in found:
        by_nonce[sealed[:NONCE_BYTES]].add((kind, sealed))
    return {kind for uses in by_nonce.values() if len(uses) > 1 for kind, _ in uses}


def _of_segments(content):
    for match in re.finditer(b"RVN[SF]\1", content):
        at = match.start()
        if match[0] == b"RVNS\1":
            header = content[at : at + 128]
            if crc32c(header[:124]) == int.from_bytes(header[124:]):
                yield "data key", header[64:124]
        else:
            frame = content[at : at + int.from_bytes(content[at + 8 : at + 12])]
            if crc32c(frame[:12] + frame[16:]) == int.from_bytes(frame[12:16]):
                yield "batch", frame[77:]


def _of_journal(content):
    yield "journal key", content[24:84]
    at = 88
    while at + 16 <= len(content):
        [length] = unpack_from(">I", content, at)
        end = at + 16 + length
        if length == 0 or end > len(content):
            return
        yield "journal frame", content[at + 16 : end]
        at = end
