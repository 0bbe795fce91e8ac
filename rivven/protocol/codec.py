"""Bytes to messages and back, for every API and version in `api.APIS`.

A parse or write function is compiled the first time its (message, version) is used, and kept. Whatever the
bytes, parsing raises nothing but ProtocolError; so does writing a message that the version cannot hold.

With a `Translation`, requests are parsed to stored names and responses are written with local ones. That
takes a second variant of each function, which a broker without tenants never compiles.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import cache, partial
from struct import Struct
from typing import Any, Final, NamedTuple

from rivven.protocol.api import OFFERED, ApiKey, is_flexible, response_header_version
from rivven.protocol.exceptions import FrameTooLarge, ProtocolError, UnsupportedApi
from rivven.protocol.layout import Layout
from rivven.protocol.messages import DATA, REQUESTS, RESPONSES, FetchResponse, Message, MetadataResponse
from rivven.protocol.metadata_cache import metadata_writer, metadata_writer_in_pieces
from rivven.protocol.namespaces import Translation
from rivven.protocol.parse_compiler import (
    Parse,
    ParseInPieces,
    compile_parse,
    compile_parse_in_pieces,
)
from rivven.protocol.primitives import FOREIGN_BYTES_ERRORS, Buffer, malformed, read_uvarint
from rivven.protocol.write_compiler import (
    WRONG_VALUE_ERRORS,
    EncodedPartition,
    Gather,
    GatherInPieces,
    Write,
    compile_gather,
    compile_gather_in_pieces,
    compile_struct_write,
    compile_write,
)

MAX_STRUCTURED_BYTES: Final = 16 * 1024 * 1024
"""Largest request parsed into structs. Produce is exempt (record batches stay bytes); any other request is
names and numbers, and one byte of those can become 100 bytes of objects. 100,000 topic names are 5 MB.

Limit (Requests and connections): a request other than Produce, in bytes. Refusal: the connection is closed.
"""

_PREFIX: Final = Struct(">hhi")
_HEADER: Final = Struct(">hhih")
_CORRELATION: Final = Struct(">i")
_API_VERSIONS: Final = int(ApiKey.API_VERSIONS)
_SIZE_AND_CORRELATION: Final = Struct(">ii")


class EncodedBody(NamedTuple):
    """A response body that is already encoded for its version, such as a cached ApiVersions response."""

    body: bytes


class RequestHeader(NamedTuple):
    """Request header v1 or v2; `client_id` is None when the client sent null."""

    api_key: int
    api_version: int
    correlation_id: int
    client_id: str | None


def parse_request_header(frame: Buffer) -> tuple[RequestHeader, int]:
    """The header of a frame (without its size prefix) and the position of the body.

    An unknown API or version raises UnsupportedApi, except ApiVersions above our maximum: of that only the
    first eight bytes are read and the position is the end of the frame, as the layout is unknown (KIP-511).
    """
    try:
        api_key, version, correlation_id, length = _HEADER.unpack_from(frame)
        flexible = OFFERED[api_key, version]
        pos = 10 + max(length, 0)
        if length < -1 or pos > len(frame):
            raise ProtocolError("the request's client id is longer than the bytes that remain")
        client_id = str(frame[10:pos], "utf-8") if length >= 0 else None
        if flexible:
            pos = _skip_tags(frame, pos)
    except (KeyError, *FOREIGN_BYTES_ERRORS) as error:
        api_key, version, correlation_id = peek_request_header(frame)
        if (api_key, version) in OFFERED:
            raise ProtocolError(f"request header: {malformed(error)}") from None
        if api_key == _API_VERSIONS:
            return RequestHeader(api_key, version, correlation_id, None), len(frame)
        raise UnsupportedApi(f"API key {api_key} version {version} is not offered by this broker") from None
    # RequestHeader's own constructor is Python code, and slower.
    return tuple.__new__(RequestHeader, (api_key, version, correlation_id, client_id)), pos


def peek_request_header(frame: Buffer) -> tuple[int, int, int]:
    """Reads (API key, version, correlation id) from a request's first eight bytes, whose layout is the same
    in all versions.
    """
    if len(frame) < 8:
        raise ProtocolError("frame is shorter than a request header")
    api_key, version, correlation_id = _PREFIX.unpack_from(frame)
    return api_key, version, correlation_id


def request_header_bytes(header: RequestHeader) -> bytes:
    """Write a request header; the client id keeps its int16 length in every version."""
    raw = b"" if header.client_id is None else header.client_id.encode()
    length = -1 if header.client_id is None else len(raw)
    tags = b"\0" if is_flexible(header.api_key, header.api_version) else b""
    return _HEADER.pack(header.api_key, header.api_version, header.correlation_id, length) + raw + tags


def parse_response_header(api_key: int, version: int, frame: Buffer) -> tuple[int, int]:
    """Parses the header of a response frame without its size prefix.

    Returns the correlation id and the position of the body.
    """
    try:
        (correlation_id,) = _CORRELATION.unpack_from(frame)
        pos = _skip_tags(frame, 4) if response_header_version(api_key, version) else 4
    except FOREIGN_BYTES_ERRORS as error:
        raise ProtocolError(f"response header: {malformed(error)}") from None
    return correlation_id, pos


def _skip_tags(frame: Buffer, pos: int) -> int:
    count = frame[pos]
    if not count:
        return pos + 1
    count, pos = read_uvarint(frame, pos)
    end = len(frame)
    if count > (end - pos) // 2:
        raise ProtocolError("the message's tagged fields are longer than the bytes that remain")
    for _ in range(count):
        _, pos = read_uvarint(frame, pos)
        size, pos = read_uvarint(frame, pos)
        pos += size
        if pos > end:
            raise ProtocolError("the message's tagged field is longer than the bytes that remain")
    return pos


class _Codec:
    """The compiled parse and write functions for one kind of message, such as requests,
    cached at first use.
    """

    def __init__(
        self,
        layout: Callable[[int | str, int], Layout],
        compile_write: Callable[[Layout], Write] = compile_write,
        compile_gather_in_pieces: Callable[[Layout], GatherInPieces] = compile_gather_in_pieces,
        *,
        whole: bool = True,
    ) -> None:
        """Creates the codec.

        With `whole`, bytes after a message's last field are refused instead of ignored.
        """
        self._layout = layout
        self._whole = whole
        self._compile_write = compile_write
        self._parsers: dict[tuple[int | str, int], tuple[Parse, bool]] = {}
        self._writers: dict[tuple[int | str, int], Write] = {}
        self._gatherers: dict[tuple[int | str, int], Gather | None] = {}
        self._compile_gather_in_pieces = compile_gather_in_pieces
        self._parsers_in_pieces: dict[tuple[int | str, int], tuple[ParseInPieces, bool]] = {}
        self._gatherers_in_pieces: dict[tuple[int | str, int], GatherInPieces] = {}

    def parse(
        self, key: int | str, version: int, buf: Buffer, pos: int, translation: Translation | None = None
    ) -> Message:
        found = self._parsers.get((key, version))
        if found is None:
            layout = self._layout(key, version)
            found = self._parsers[key, version] = (compile_parse(layout), layout.carries_records)
        parser, views = found
        raw = memoryview(buf) if views else buf if type(buf) is bytes else bytes(buf)
        end = len(raw)
        try:
            value, pos = parser(raw, pos, end, translation)
        except (ProtocolError, *FOREIGN_BYTES_ERRORS) as error:
            raise self._parse_error(key, version, error) from None
        self._check_end(key, version, end - pos)
        return value

    def parse_in_pieces(
        self, key: int | str, version: int, buf: Buffer, pos: int, translation: Translation | None = None
    ) -> Generator[None, None, Message]:
        """Parses a message like `parse`, but as a generator that yields between chunks, so that the caller
        can pause.
        """
        found = self._parsers_in_pieces.get((key, version))
        if found is None:
            layout = self._layout(key, version)
            found = (compile_parse_in_pieces(layout), layout.carries_records)
            self._parsers_in_pieces[key, version] = found
        parser, views = found
        raw = memoryview(buf) if views else bytes(buf)
        end = len(raw)
        try:
            value, pos = yield from parser(raw, pos, end, translation)
        except (ProtocolError, *FOREIGN_BYTES_ERRORS) as error:
            raise self._parse_error(key, version, error) from None
        self._check_end(key, version, end - pos)
        return value

    def _parse_error(self, key: int | str, version: int, error: Exception) -> ProtocolError:
        reason = error if isinstance(error, ProtocolError) else malformed(error)
        return ProtocolError(f"{self._layout(key, version).name}: {reason}")

    def _check_end(self, key: int | str, version: int, left: int) -> None:
        if left and self._whole:
            raise ProtocolError(
                f"{self._layout(key, version).name}: {left} bytes left over after the message's last field"
            )

    def write(
        self,
        key: int | str,
        version: int,
        value: Message,
        out: bytearray,
        translation: Translation | None = None,
    ) -> bytearray:
        writer = self._writers.get((key, version))
        if writer is None:
            writer = self._writers[key, version] = self._compile_write(self._layout(key, version))
        try:
            writer(value, out, translation)
        except WRONG_VALUE_ERRORS as error:
            raise self._write_error(key, version, error) from error
        return out

    def gather(
        self,
        key: int | str,
        version: int,
        value: Message,
        out: bytearray,
        translation: Translation | None = None,
    ) -> list[Buffer]:
        """Encodes a message like `write`, but returns a list of buffers in which record batches are not
        copied.

        The first buffer is `out`.
        """
        try:
            gatherer = self._gatherers[key, version]
        except KeyError:
            layout = self._layout(key, version)
            gatherer = compile_gather(layout) if layout.carries_records else None
            self._gatherers[key, version] = gatherer
        if gatherer is None:
            return [self.write(key, version, value, out, translation)]
        parts: list[Buffer] = []
        try:
            parts.append(gatherer(value, out, parts, translation))
        except WRONG_VALUE_ERRORS as error:
            raise self._write_error(key, version, error) from error
        return parts

    def gather_in_pieces(
        self,
        key: int | str,
        version: int,
        value: Message,
        out: bytearray,
        translation: Translation | None = None,
    ) -> Generator[None, None, list[Buffer]]:
        """Encodes a message into a list of buffers like `gather`, but as a generator that yields between
        chunks, so that the caller can pause.
        """
        gatherer = self._gatherers_in_pieces.get((key, version))
        if gatherer is None:
            gatherer = self._compile_gather_in_pieces(self._layout(key, version))
            self._gatherers_in_pieces[key, version] = gatherer
        parts: list[Buffer] = []
        try:
            parts.append((yield from gatherer(value, out, parts, translation)))
        except WRONG_VALUE_ERRORS as error:
            raise self._write_error(key, version, error) from error
        return parts

    def _write_error(self, key: int | str, version: int, error: Exception) -> ProtocolError:
        return ProtocolError(f"{self._layout(key, version).name} cannot carry this value: {error}")


def _offered_layout(
    declared: dict[int, type[Any]], key: int | str, version: int, *, translated: bool = False
) -> Layout:
    flexible = OFFERED.get((int(key), version))
    if flexible is None:
        raise UnsupportedApi(f"API key {key} version {version} is not offered by this broker")
    return Layout(declared[int(key)], version, flexible, translated)


def _data_layout(name: int | str, version: int) -> Layout:
    declared = DATA.get(str(name))
    if declared is None or not declared.__versions__[0] <= version <= declared.__versions__[1]:
        raise ProtocolError(f"{name} version {version} is not known")
    return Layout(declared, version, flexible=version >= declared.__flexible_from__)


def _compile_response_write(layout: Layout) -> Write:
    """Compile a response's writer. That for Metadata also accepts topic entries that are already encoded."""
    return metadata_writer(layout.version) if layout.message is MetadataResponse else compile_write(layout)


def _compile_response_in_pieces(layout: Layout) -> GatherInPieces:
    """Like `_compile_response_write`, for a writer that is a generator and yields between chunks."""
    if layout.message is MetadataResponse:
        return metadata_writer_in_pieces(layout.version)
    return compile_gather_in_pieces(layout)


# Some clients end requests with a byte too many: librdkafka writes null arrays of Metadata with four bytes,
# kafka-go a second set of tagged fields in DescribeAcls. Kafka never looks at what follows the last field.
_requests: Final = _Codec(partial(_offered_layout, REQUESTS), whole=False)
_responses: Final = _Codec(
    partial(_offered_layout, RESPONSES), _compile_response_write, _compile_response_in_pieces
)
_translated_requests: Final = _Codec(partial(_offered_layout, REQUESTS, translated=True), whole=False)
_translated_responses: Final = _Codec(
    partial(_offered_layout, RESPONSES, translated=True), _compile_response_write, _compile_response_in_pieces
)
_data: Final = _Codec(_data_layout)
_embedded: Final = _Codec(_data_layout, whole=False)


def _response_body(
    api_key: int,
    version: int,
    response: Message | EncodedBody,
    out: bytearray,
    translation: Translation | None = None,
) -> list[Buffer]:
    """Appends an encoded response body to `out`.

    Returns the response's buffers, of which `out` is the first.
    """
    if type(response) is EncodedBody:
        out += response.body
        return [out]
    codec = _responses if translation is None else _translated_responses
    return codec.gather(api_key, version, response, out, translation)  # type: ignore[arg-type]


def parse_request(
    api_key: int, version: int, buf: Buffer, pos: int = 0, translation: Translation | None = None
) -> Any:
    """The body of a request as its `messages` class. What follows its last field is ignored."""
    _check_size(api_key, len(buf) - pos)
    codec = _requests if translation is None else _translated_requests
    return codec.parse(api_key, version, buf, pos, translation)


def parse_request_in_pieces(
    api_key: int, version: int, buf: Buffer, pos: int = 0, translation: Translation | None = None
) -> Generator[None, None, Any]:
    """Parses a request's body like `parse_request`, but as a generator that yields between chunks, so that
    the caller can pause.
    """
    _check_size(api_key, len(buf) - pos)
    codec = _requests if translation is None else _translated_requests
    return (yield from codec.parse_in_pieces(api_key, version, buf, pos, translation))


def _check_size(api_key: int, size: int) -> None:
    if size > MAX_STRUCTURED_BYTES and api_key != ApiKey.PRODUCE:
        raise FrameTooLarge(f"a request of {size} bytes for API key {api_key} is too large")


def parse_response(api_key: int, version: int, buf: Buffer, pos: int = 0) -> Any:
    """The body of a response as its `messages` class. Bytes left over are an error."""
    return _responses.parse(api_key, version, buf, pos)


def parse_response_in_pieces(
    api_key: int, version: int, buf: Buffer, pos: int = 0
) -> Generator[None, None, Any]:
    """Parses a response's body like `parse_response`, but as a generator that yields between chunks, so that
    the caller can pause.
    """
    return _responses.parse_in_pieces(api_key, version, buf, pos)


def parse_data(name: str, version: int, buf: Buffer, pos: int = 0) -> Any:
    """Parse a stored struct such as OffsetCommitValue. The caller has read the version in front of it."""
    return _data.parse(name, version, buf, pos)


def parse_embedded(name: str, version: int, buf: Buffer, pos: int) -> Any:
    """Parses a struct that a client has embedded in a request.

    It works like `parse_data`, but allows newer fields at the end.
    """
    return _embedded.parse(name, version, buf, pos)


def write_request(api_key: int, version: int, request: Message) -> bytes:
    """The body of a request, without header."""
    return bytes(_requests.write(api_key, version, request, bytearray()))


def write_response(api_key: int, version: int, response: Message | EncodedBody) -> bytes:
    """The body of a response, without header."""
    return b"".join(_response_body(api_key, version, response, bytearray()))


def encode_partition(version: int, entry: FetchResponse.PartitionData) -> FetchResponse.PartitionData:
    """Encode a Fetch response's partition entry without records or error, for reuse in
    responses of a version.
    """
    out = bytearray()
    _partition_writer(version)(entry, out)
    return EncodedPartition(out)  # type: ignore[return-value]


@cache
def _partition_writer(version: int) -> Callable[..., None]:
    layout = _offered_layout(RESPONSES, ApiKey.FETCH, version)
    return compile_struct_write(layout, FetchResponse.PartitionData)


def write_data(name: str, version: int, data: Message) -> bytes:
    """Encode a stored struct such as OffsetCommitValue, without the version that precedes it."""
    return bytes(_data.write(name, version, data, bytearray()))


def write_response_buffers(
    api_key: int,
    version: int,
    response: Message | EncodedBody,
    correlation_id: int,
    translation: Translation | None = None,
) -> list[Buffer]:
    """A whole response frame (size prefix, header, body) as buffers to be sent in order.

    Large record batches of a Fetch answer are the caller's own buffers, never copied or joined.
    """
    out = bytearray(9 if response_header_version(api_key, version) else 8)
    buffers = _response_body(api_key, version, response, out, translation)
    size = len(out) if len(buffers) == 1 else sum(map(len, buffers))
    _SIZE_AND_CORRELATION.pack_into(out, 0, size - 4, correlation_id)
    return buffers


def write_response_in_pieces(
    api_key: int, version: int, response: Message, correlation_id: int, translation: Translation | None = None
) -> Generator[None, None, list[Buffer]]:
    """Encodes a whole response frame like `write_response_buffers`, but as a generator that yields between
    chunks, so that the caller can pause.
    """
    out = bytearray(9 if response_header_version(api_key, version) else 8)
    codec = _responses if translation is None else _translated_responses
    buffers = yield from codec.gather_in_pieces(api_key, version, response, out, translation)
    _SIZE_AND_CORRELATION.pack_into(out, 0, sum(map(len, buffers)) - 4, correlation_id)
    return buffers
