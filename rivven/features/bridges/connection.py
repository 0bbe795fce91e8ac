"""A Kafka connection to one broker of a bridge's source, with one request in flight.

The source is untrusted: each response has a timeout and limits on its bytes and elements, and is parsed in
time slices. The socket is read only a little ahead of the expected bytes.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Generator
from contextlib import suppress
from typing import Any, Literal

from rivven import __version__
from rivven.config.value_types import Address
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, RivvenError
from rivven.protocol import codec
from rivven.protocol.api import APIS
from rivven.protocol.exceptions import ProtocolError
from rivven.protocol.messages import ApiVersionsRequest
from rivven.protocol.schema import Request
from rivven.protocol.source_builder import PIECE_ELEMENTS
from rivven_shared.keepalive import keep_alive

CONNECT_SECONDS = 10.0
ANSWER_SECONDS = 30.0
"""The response timeout. A large response gets a second more for each `SLOWEST_BYTES_PER_SECOND`."""
SLOWEST_BYTES_PER_SECOND = 64 << 10
SOURCE_ANSWER_BYTES_MAX = 16 << 20
"""The size limit of any response but a Fetch response. The metadata of 100,000 partitions takes 5 MB.

Limit (Settings of bridges): a source cluster's response other than Fetch, in bytes. Refusal: the bridge
pauses; its status says why.
"""
SOURCE_ELEMENTS_MAX = 1_000_000
"""The limit on array elements in one response. One byte on the wire can decode to a hundred in memory.

Limit (Settings of bridges): array elements in a source cluster's response. Refusal: the bridge pauses; its
status says why.
"""
_AHEAD_BYTES = 16 << 10

FailureCause = Literal["address", "trust", "login", "protocol"]
Reserve = Callable[[int], Awaitable[None]]
"""A callback that waits for memory for a response of this size. Raises SourceFailed if it can never fit."""


class SourceFailed(RivvenError):
    """A connection or request to the source has failed. The message says why, and holds no secret."""

    def __init__(self, kind: FailureCause, message: str) -> None:
        super().__init__(message, ErrorCode.BROKER_NOT_AVAILABLE)
        self.kind = kind


def error_name(code: int) -> str:
    """Returns the name of a Kafka error code, or "error N" for a code that this version does not know."""
    try:
        return ErrorCode(code).name
    except ValueError:
        return f"error {code}"


class _Receiver(asyncio.BufferedProtocol):
    """Reads a large response straight into its buffer, and otherwise reads a little ahead.

    Without read-ahead, TLS would drop the unread response when a source closes right after refusing a login.
    """

    transport: asyncio.Transport

    def __init__(self) -> None:
        self._missing = memoryview(b"")
        self._spare = memoryview(bytearray(_AHEAD_BYTES))
        self._ahead = bytearray()
        self._filled: asyncio.Future[None] | None = None
        self.lost = False

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        with suppress(OSError):  # The first request finds out if the connection is lost already.
            keep_alive(transport.get_extra_info("socket"))

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._missing if len(self._missing) >= _AHEAD_BYTES else self._spare

    def buffer_updated(self, nbytes: int) -> None:
        if len(self._missing) >= _AHEAD_BYTES:
            self._missing = self._missing[nbytes:]
        else:
            self._ahead += self._spare[:nbytes]
            self._fill_from_read_ahead()
        if not self._missing:
            self._wake()
        if len(self._ahead) >= _AHEAD_BYTES:
            self.transport.pause_reading()

    def _fill_from_read_ahead(self) -> None:
        if count := min(len(self._missing), len(self._ahead)):
            self._missing[:count] = self._ahead[:count]
            self._missing = self._missing[count:]
            del self._ahead[:count]

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost = True
        self._wake()

    def close(self) -> None:
        self.transport.abort()
        self.connection_lost(None)

    def _wake(self) -> None:
        if self._filled is not None and not self._filled.done():
            self._filled.set_result(None)

    async def read(self, size: int) -> bytearray:
        buffer = bytearray(size)
        self._missing = memoryview(buffer)
        self._fill_from_read_ahead()
        if self._missing and not self.lost:
            self._filled = asyncio.get_running_loop().create_future()
            self.transport.resume_reading()
            await self._filled
        missing, self._missing = len(self._missing), memoryview(b"")
        if missing:
            raise ConnectionResetError
        return buffer


class SourceConnection:
    """A connection to one source broker. Any failure or cancelled request closes the connection."""

    def __init__(self, address: Address, client_id: str, receiver: _Receiver) -> None:
        self.address = address
        self.ends_at = float("inf")
        """The monotonic time at which the connection's SASL session must be renewed."""
        self._client_id = client_id
        self._receiver = receiver
        self.versions: dict[int, tuple[int, int]] = {ApiVersionsRequest.__api_key__: (0, 3)}
        self._correlation_id = 0

    @classmethod
    async def open(cls, address: Address, client_id: str, context: ssl.SSLContext | None) -> SourceConnection:
        """Connects to a source broker and asks for its API versions. Raises SourceFailed."""
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.timeout(CONNECT_SECONDS):
                _, receiver = await loop.create_connection(_Receiver, *address, ssl=context)
        except ssl.SSLCertVerificationError as error:
            why = f"the certificate of {address} is not trusted: {error.verify_message}"
            raise SourceFailed("trust", why) from None
        except ssl.SSLError as error:
            raise SourceFailed("trust", f"TLS with {address} failed: {error.reason}") from None
        except (OSError, ValueError, OverflowError) as error:  # The last two mean an invalid host or port.
            why = getattr(error, "strerror", None) or str(error) or "it does not answer"
            raise SourceFailed("address", f"cannot connect to {address}: {why}") from None
        connection = cls(address, client_id, receiver)
        request = ApiVersionsRequest(client_software_name="rivven", client_software_version=__version__)
        try:
            answer = await connection.send(request)
        except SourceFailed as error:
            hint = "check security.protocol" + (", and the client's certificate" if context else "")
            raise SourceFailed("protocol", f"{error.message}: {hint}") from None
        connection.versions = {api.api_key: (api.min_version, api.max_version) for api in answer.api_keys}
        return connection

    @property
    def closed(self) -> bool:
        return self._receiver.lost

    def close(self) -> None:
        self._receiver.close()

    def version_of(self, request: type[Request], newest: int | None = None) -> int:
        """Returns the request's highest version that both sides support. Raises SourceFailed."""
        key = request.__api_key__
        lowest, highest = self.versions.get(key, (0, -1))
        version = min(highest, APIS[key].max, highest if newest is None else newest)
        if version < max(lowest, APIS[key].decodable_from):
            raise SourceFailed("protocol", f"{self.address} speaks no usable version of {key.name}")
        return version

    async def send(self, request: Request, newest: int | None = None, reserve: Reserve | None = None) -> Any:
        """Sends a request and returns the response, whose batches are writable views. Raises SourceFailed."""
        key, version = request.__api_key__, self.version_of(type(request), newest)
        self._correlation_id = (self._correlation_id + 1) % 2**31
        header = codec.RequestHeader(key, version, self._correlation_id, self._client_id)
        try:
            asked = codec.request_header_bytes(header) + codec.write_request(key, version, request)
            frame = await self._exchange(asked, reserve)
            correlation_id, position = codec.parse_response_header(key, version, frame)
            if correlation_id != header.correlation_id:
                raise ProtocolError("the response answers another request: its correlation id differs")
            turn = current_time_slice()
            turn.again()
            return await turn.through(
                _limit_elements(codec.parse_response_in_pieces(key, version, frame, position))
            )
        except BaseException as error:
            self.close()
            if isinstance(error, ProtocolError):
                raise SourceFailed("protocol", f"the answer of {self.address} is unusable: {error}") from None
            if isinstance(error, OSError):
                what = "does not answer" if isinstance(error, TimeoutError) else "has closed the connection"
                raise SourceFailed("address", f"the source broker at {self.address} {what}") from None
            raise

    async def _exchange(self, request: bytes, reserve: Reserve | None) -> bytearray:
        if self.closed:
            raise ConnectionResetError
        self._receiver.transport.write(len(request).to_bytes(4) + request)
        async with asyncio.timeout(ANSWER_SECONDS):
            size = int.from_bytes(await self._receiver.read(4))
        if size < 4 or (reserve is None and size > SOURCE_ANSWER_BYTES_MAX):
            raise ProtocolError(f"the response announces {size} bytes, which is out of range")
        if reserve is not None:
            await reserve(size)
        async with asyncio.timeout(ANSWER_SECONDS + size / SLOWEST_BYTES_PER_SECOND):
            return await self._receiver.read(size)


def _limit_elements(steps: Generator[None, None, Any]) -> Generator[None, None, Any]:
    for _ in range(SOURCE_ELEMENTS_MAX // PIECE_ELEMENTS):
        try:
            yield next(steps)
        except StopIteration as ended:
            return ended.value
    raise ProtocolError(f"the response's lists have more than {SOURCE_ELEMENTS_MAX} entries")
