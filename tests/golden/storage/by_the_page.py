"""Opens a sealed segment as the manual's page of formats describes it, with no code of ours."""

from __future__ import annotations

import struct

from crc32c import crc32c
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305


def open_by_the_page(segment: bytes, topic_key: bytes) -> list[bytes]:
    """The batches of a sealed segment, with struct, a CRC-32C and two ciphers."""
    magic, version, algorithm, zero, length = struct.unpack_from(">4sBBHI", segment)
    assert (magic, version, zero, length) == (b"RVNS", 1, 0, 128)
    assert struct.unpack_from(">I", segment, 124)[0] == crc32c(segment[:124])
    topic_id, partition, incarnation = struct.unpack_from(">16sI16s", segment, 12)
    binding = struct.pack(">B16sI16s", version, topic_id, partition, incarnation)
    wrapped = segment[64:124]
    data_key = AESGCM(topic_key).decrypt(wrapped[:12], wrapped[12:], binding)
    cipher = {1: AESGCM, 2: ChaCha20Poly1305}[algorithm](data_key)
    batches = []
    position = 128
    while position < len(segment):
        frame_magic, frame_version, _, _, size, crc = struct.unpack_from(">4sBBHII", segment, position)
        frame = segment[position : position + size]
        assert (frame_magic, frame_version, len(frame)) == (b"RVNF", 1, size)
        assert crc == crc32c(frame[:12] + frame[16:])
        clear = frame[16:77]
        associated = binding + struct.pack(">Q", position) + clear
        plain = cipher.decrypt(frame[77:89], frame[89:], associated)
        batches.append(clear[:17] + plain[:4] + clear[21:] + plain[4:])
        position += size
    return batches
