"""The exceptions of the protocol layer. Parsing bytes from a peer may raise no others.

Each message is one line, fit for a log, and never repeats the bytes of a peer (they may hold secrets). It
must not carry Kafka error codes, which belong to the layers above.
"""

from __future__ import annotations


class ProtocolError(Exception):
    """The peer sent (or we were asked to write) bytes that the Kafka protocol does not allow."""


class UnsupportedApi(ProtocolError):
    """An API key or version we do not offer; Kafka has no error frame for it, the connection is closed."""


class FrameTooLarge(ProtocolError):
    """A frame announces more bytes than this connection may send."""


class MalformedFrameSize(ProtocolError):
    """The first four bytes of a frame are a negative size, so they are not the Kafka protocol."""


class TlsOnPlaintext(ProtocolError):
    """The first bytes are a TLS ClientHello, and this listener speaks plaintext."""


class HttpOnKafkaPort(ProtocolError):
    """The first bytes are an HTTP request line."""


class UnexpectedProxyHeader(ProtocolError):
    """The first bytes are a header of the PROXY protocol, which the listener does not take from this peer."""


class ScramError(ProtocolError):
    """A SCRAM message that RFC 5802 does not allow, or one whose proof or nonce is wrong."""
