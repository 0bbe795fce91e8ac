"""A login ends on time, even if its connection is silent or takes a fast path."""

from types import SimpleNamespace

import pytest

from rivven.api.authentication import CertificateIdentities
from rivven.api.connection_session import Session
from rivven.clock import SystemClock
from rivven.identity.authenticator import Authenticated
from rivven.identity.certificates import CertificateAuthentication
from rivven.identity.principal_rules import name_mapping
from rivven.identity.sasl import SaslExchange, SaslState
from rivven.server.listener import Listener
from rivven.tls.client_trust import ClientTrust
from rivven.types import Principal
from tests.shipped.authority import Authority
from tests.unit.clock import ManualClock
from tests.unit.cluster.data_plane import batch_of
from tests.unit.server.prepared import nodes as nodes
from tests.unit.server.prepared import produce_frame
from tests.unit.server.world import LISTENER, Silent, Wired


def exchange_in(state):
    exchange = SaslExchange([], {}, None, None, None)
    exchange.state = state
    return exchange


def identified(issued, trust, clock, *, sasl):
    free_names = SimpleNamespace(problem=lambda *_: None)
    certificates = CertificateAuthentication(name_mapping("common_name", []), "", free_names, lambda _: None)
    session = Session(LISTENER, "10.0.0.1", exchange_in(SaslState.OPENING) if sasl else None)
    identities = CertificateIdentities(certificates, lambda: trust, clock, Silent())
    identities.identify(session, issued.ders if issued else ())
    return session


@pytest.mark.parametrize("sasl", [False, True])
@pytest.mark.parametrize(("own_s", "authority_s"), [(1000, 9000), (9000, 1000)])
def test_session_expires_with_the_first_certificate_of_its_chain(sasl, own_s, authority_s):
    authority, clock = Authority(seconds=authority_s), ManualClock(SystemClock().now_ms())
    session = identified(authority.issue(seconds=own_s), ClientTrust([authority.der]), clock, sasl=sasl)
    if sasl:
        session.set_identity(Authenticated(Principal("User", "alice")), "PLAIN")
    assert session.authenticated and not session.is_login_expired
    clock.ms += 2_000_000
    assert session.is_login_expired


def test_sasl_connection_without_its_optional_certificate_is_not_logged_in():
    assert not identified(None, ClientTrust([]), SystemClock(), sasl=True).authenticated


@pytest.mark.parametrize(
    ("exchange", "overdue_ms", "closes"),
    [
        (None, -1, False),
        (None, 0, True),
        (SimpleNamespace(renewing=False), 0, True),
        (SimpleNamespace(renewing=True), 10_000, False),
        (SimpleNamespace(renewing=True), 10_001, True),
    ],
)
async def test_listener_closes_an_expired_session_unless_it_is_being_renewed(exchange, overdue_ms, closes):
    listener = SimpleNamespace(
        _admission=SimpleNamespace(authentication_timeout_s=10), _limits=SimpleNamespace(idle_timeout_s=600)
    )
    wired = Wired()
    session = wired.session
    session.exchange, session.expires_at_ms, session.now_ms = exchange, 5000, lambda: 5000 + overdue_ms
    Listener._check_deadlines(listener, wired.connection, wired.connection.opened_at)
    reason = session.closing
    await wired.end()
    assert reason == ("the session expired" if closes else "")


async def test_prepared_produce_is_refused_after_the_session_expired(nodes):
    node, frame = await nodes(), produce_frame(9, batch_of(b"a"))
    for _ in range(2):
        node.outcome(frame)
        assert node.decoded == 1
    node.wired.session.expires_at_ms = 0
    assert node.outcome(frame) == "PRODUCE was requested after the session expired"


@pytest.mark.parametrize("state", [SaslState.TOKENS, SaslState.FAILED])
async def test_prepared_produce_is_refused_until_a_reauthentication_succeeds(nodes, state):
    node, frame = await nodes(), produce_frame(9, batch_of(b"a"))
    for _ in range(2):
        node.outcome(frame)
    assert node.decoded == 1
    node.wired.session.exchange = exchange_in(state)
    assert node.outcome(frame) == "PRODUCE is not legal before authentication has succeeded"
