"""Frames, sessions and an observer for the tests of the dispatch."""

from rivven.api.connection_session import ListenerFacts, Session
from rivven.identity.authenticator import Authenticated
from rivven.protocol.api import ApiKey
from rivven.protocol.codec import RequestHeader, request_header_bytes, write_request
from rivven.types import Principal

LISTENER = ListenerFacts("test", tls=False, sasl=False, advertised_host="h", advertised_port=1)


class Observer:
    def __init__(self) -> None:
        self.denials: list[int] = []
        self.failures: list[int] = []

    def denied(self, api_key: int) -> None:
        self.denials.append(api_key)

    def failed(self, api_key: int) -> None:
        self.failures.append(api_key)


def frame(api: ApiKey, version: int, request, correlation: int = 7) -> memoryview:
    header = request_header_bytes(RequestHeader(api, version, correlation, "client"))
    return memoryview(bytearray(header + write_request(api, version, request)))


def session(principal: str | None = "User:alice") -> Session:
    made = Session(LISTENER, "127.0.0.1", None)
    if principal is not None:
        made.set_identity(Authenticated(Principal.parse(principal)), "PLAIN")
    return made


async def raw_token(session, token):
    return [b"token"]
