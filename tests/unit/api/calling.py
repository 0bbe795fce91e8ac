"""Requests through the real codec, dispatch and catalogue of APIs, to the handlers that a test has made."""

from types import SimpleNamespace
from typing import Any

from rivven.api.authorization_gate import Gate
from rivven.api.connection_session import ListenerFacts, Session
from rivven.api.dispatch import Dispatch, KafkaRequest
from rivven.api.handler_catalogue import build_table
from rivven.clock import SystemClock
from rivven.cluster.metadata.image import MetadataImage
from rivven.identity.authenticator import Authenticated
from rivven.protocol import codec
from rivven.types import Principal
from tests.unit.rights.chains import new_chain

LISTENER = ListenerFacts("main", tls=True, sasl=True, advertised_host="broker.example", advertised_port=9092)


class Handlers:
    """Stands for any handler object: rows only refer to methods, by name."""

    def __getattr__(self, name: str) -> Any:
        return SimpleNamespace() if name.startswith("__") else Method()


class Method(Handlers):
    async def __call__(self, context: Any, request: Any) -> Any:
        raise AssertionError("no request is made here")


def dispatch_to(engine, super_users, image=MetadataImage, **handlers):
    every = Handlers()
    vars(every).update(handlers)
    silent = SimpleNamespace(denied=lambda _: None, failed=lambda _: None)
    gate = Gate(new_chain({"test": engine}, super_users), image=image)
    return Dispatch(build_table(every), gate, SystemClock(), silent, Method())


async def answer_of(dispatch, key, version, request, user, client_id):
    session = Session(LISTENER, "10.0.0.1", None)
    session.set_identity(Authenticated(Principal("User", user)), "PLAIN")
    header = codec.request_header_bytes(codec.RequestHeader(key, version, 3, client_id))
    call = dispatch.accept(
        session, memoryview(bytearray(header + codec.write_request(key, version, request)))
    )
    assert isinstance(call, KafkaRequest)
    answer = b"".join(dispatch.encode(call, await dispatch.perform(call)))[4:]
    correlation, position = codec.parse_response_header(key, version, answer)
    assert correlation == 3
    return codec.parse_response(key, version, answer, position)
