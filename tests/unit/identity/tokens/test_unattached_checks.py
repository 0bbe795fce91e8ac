"""A token is refused while the check that it depends on is not attached."""

from rivven.identity.authenticator import PROVIDER, Credential
from rivven.types import Consent, Principal
from tests.unit.identity.token_store import Store


def test_token_of_a_bridge_is_refused_until_its_consent_can_be_checked():
    store = Store()
    token = store.make(consent=Consent("west", "eu-west-1", ("orders",)))
    assert "consent" in store.refused(token.text)
    store.authentication.consents = lambda _realm, _consent: None
    assert store.accepted(token.text).principal.name == "alice"


def test_token_made_for_somebody_else_is_refused_until_its_maker_can_be_checked():
    store = Store()
    store.authentication.origins[PROVIDER] = lambda _origin: None
    token = store.make(origin=Credential(PROVIDER, "bob"))
    assert "the user who created the token" in store.refused(token.text)
    store.authentication.judge_maker = lambda _origin: None
    assert store.accepted(token.text).principal.name == "alice"


def test_token_that_a_providers_user_made_for_itself_ends_with_that_user():
    store = Store()
    store.authentication.origins[PROVIDER] = lambda _origin: "has left the directory"
    store.authentication.judge_maker = lambda _origin: None
    own = store.make(origin=Credential(PROVIDER, "alice"))
    given = store.make(creator=Principal("User", "bob"), origin=Credential(PROVIDER, "bob"))
    assert "has left the directory" in store.refused(own.text)
    store.accepted(given.text)
