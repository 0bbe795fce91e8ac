"""Generated and damaged streams give the same plaintext, or the same refusal, on rustls and on `ssl`."""

import contextlib
import random
import ssl

import pytest

from tests.effort import sample
from tests.seeds import seeds
from tests.unit.server.tls_links import ENGINES, Link, Server
from tests.unit.server.tls_records import ALERT, DATA, HANDSHAKE, Client13

pytestmark = pytest.mark.cluster

SEEDS = seeds(15)
SIZES = (1, 2, 100, 1024, 4091, 4096, 16383, 16384)


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    return Server(tmp_path_factory.mktemp("tls"))


def outcome(link):
    data, ending = link.finish()
    assert ending, "the end of the stream is seen"
    said = str(link.error).replace("alert internal error", "")  # A client may send that alert.
    assert "internal error" not in said, "rustls has panicked"
    return data, ending


def usual_record(rng, client):
    kind = rng.random()
    if kind < 0.1:
        return client.key_update()
    if kind < 0.15:
        return client.record(DATA, b"")
    if kind < 0.25:  # The type is the last byte that is not zero, so this is data with padding.
        return client.record(0, rng.randbytes(rng.randrange(50)) + bytes([DATA]) + bytes(rng.randrange(300)))
    return client.record(DATA, rng.randbytes(rng.choice(SIZES)))


def odd_record(rng, client):
    """One that is encrypted as it should be, or not at all, and that TLS forbids or that ends the stream.
    `test_rustls.py` has those that the libraries judge differently: odd alert levels and empty handshakes."""
    kind, content = rng.choice(
        [
            (ALERT, b"\x01\x00"),
            (ALERT, b"\x01\x5a"),
            (ALERT, bytes([2, rng.randrange(1, 90)])),
            (ALERT, bytes([rng.choice((1, 2)), rng.choice((0, 10, 100, 255))])),
            (ALERT, rng.randbytes(rng.choice((0, 1, 3)))),
            (HANDSHAKE, b"\x18\x00\x00\x01\x07"),
            (HANDSHAKE, bytes([rng.randrange(24), 0, 0, 4]) + rng.randbytes(4)),
            (DATA, bytes(16385)),
            (20, b"\x01"),
            (0, b""),
            (rng.randrange(24, 256), b"what"),
        ]
    )
    if rng.random() < 0.2:
        return bytes([kind, 3, 3]) + len(content).to_bytes(2) + content
    return client.record(kind, content)


def damaged(rng, record):
    at = rng.choice((rng.randrange(3), rng.randrange(len(record))))
    if 3 <= at < 5:  # The length has a test of its own.
        at = 0
    flipped = record[:at] + bytes([record[at] ^ 1 << rng.randrange(8)]) + record[at + 1 :]
    return rng.choice((flipped, flipped, b"", record * 2, record[:at] + record[at + 1 :]))


@pytest.mark.parametrize("seed", SEEDS)
def test_generated_tls_stream_has_the_same_outcome_on_rustls_and_ssl(server, seed):
    found = []
    for engine in ENGINES:
        rng, sizes = random.Random(seed), random.Random(seed)

        def size(sizes=sizes):
            return sizes.randint(1, sizes.choice((7, 1500, 70_000)))

        with Link(server, engine, cuts=size, rooms=size) as link:
            client = server.hand_made(Client13, link)
            assert link.transport.engine == engine
            stream = b""
            for _ in range(rng.randrange(1, 20)):
                record = (odd_record if rng.random() < 0.05 else usual_record)(rng, client)
                stream += damaged(rng, record) if rng.random() < 0.04 else record
            link.sendall(stream[: rng.choice((None, None, rng.randrange(len(stream) + 1)))])
            found.append(outcome(link))
    assert found[0] == found[1]


def short_stream(client):
    records = (client.record(DATA, b"one"), client.key_update(), client.record(DATA, b"two"))
    return b"".join((*records, client.record(ALERT, b"\x01\x00")))


SHORT_STREAM_BYTES = 101


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["ends", "pauses", "is damaged"])
def test_tls_stream_damaged_at_any_byte_has_the_same_outcome_on_rustls_and_ssl(server, fault):
    seen = set()
    for at in sample(range(SHORT_STREAM_BYTES)):
        found = []
        for engine in ENGINES:
            with Link(server, engine) as link:
                stream = bytearray(short_stream(server.hand_made(Client13, link)))
                assert len(stream) == SHORT_STREAM_BYTES
                stream[at] ^= (fault == "is damaged") << at % 8
                link.sendall(stream[:at])
                if fault != "ends":
                    link.sendall(stream[at:])
                found.append(outcome(link))
        assert found[0] == found[1], at
        seen.add(found[0][0])
    assert seen == ({b"onetwo"} if fault == "pauses" else {b"", b"one", b"onetwo"})


def handshake_outcome(server, engine, context, change):
    with Link(server, engine) as link:
        with contextlib.suppress(ssl.SSLError):
            link.sendall(link.connect(context, change=change).records(b"data"))
        return outcome(link)


@pytest.mark.slow
@pytest.mark.nightly_variants
# `ssl` refuses a host's name that is not ASCII, and reports that as an exception which nobody can catch.
@pytest.mark.filterwarnings("ignore:Exception ignored in ssl servername callback while decoding name")
@pytest.mark.parametrize("bit", [1, 2, 4, 8, 16, 32, 64, 128, None])
def test_tls_handshake_damaged_or_cut_at_any_byte_ends_alike_on_rustls_and_ssl(server, bit):
    context, sizes = server.client_context(), []
    whole = handshake_outcome(server, "rustls", context, lambda _, sent: sizes.append(len(sent)) or sent)
    assert whole == (b"data", "ended")
    for flight, at in ((flight, at) for flight, size in enumerate(sizes) for at in sample(range(size))):

        def change(number, sent, flight=flight, at=at):
            if number != flight:
                return sent
            return sent[:at] + (bytes([sent[at] ^ bit]) + sent[at + 1 :] if bit else b"")

        found = [handshake_outcome(server, engine, context, change) for engine in ENGINES]
        assert found[0] == found[1], (flight, at)
