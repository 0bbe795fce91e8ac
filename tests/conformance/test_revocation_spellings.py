"""A revocation holds as people spell it, or is reported. The command says what it hit and what remains."""

import pytest

from tests.cli.in_process import Terminal
from tests.conformance.bearer import LISTENER, login, works
from tests.conformance.client import Client, fresh
from tests.conformance.live import is_refused
from tests.conformance.web import web_of
from tests.shipped.broker import ShippedBroker

pytestmark = pytest.mark.slow

AUTHORITY = "CN=Rivven clients authority"


@pytest.fixture(scope="module")
def broker(tmp_path_factory, authority, issuer):
    directory = tmp_path_factory.mktemp("broker")
    mtls = {"name": "ssl", "bind": "127.0.0.1:0", "protocol": "ssl", "tls": authority.required_by(directory)}
    auth = {
        "oidc": {"issuers": [issuer.settings(prefix="idp-", principal_claim="login")]},
        "mtls_mapping": {"type": "common_name", "prefix": "tls-"},
        "mtls": {"denied": ["serial:1 issuer:CN=Riven clients"]},
    }
    settings = {"connection.failed.authentication.delay.ms": 0}
    extra = {"listeners": [dict(LISTENER), mtls], "auth": auth}
    with ShippedBroker(directory, settings=settings, extra=extra).unharmed() as started:
        yield started


@pytest.fixture
def rivven(broker):
    return Terminal(broker)


def test_certificate_is_revoked_with_the_words_that_openssl_prints(broker, rivven, authority):
    lost, spare = authority.issue("till"), authority.issue("till")
    mtls = broker.connection("ssl")
    with Client(mtls.with_certificate(lost)) as first, Client(mtls.with_certificate(spare)) as second:
        assert first.metadata().brokers and second.metadata().brokers
        in_decimal = rivven(f"revocation create --serial {int(lost.serial, 16)} --dry-run")
        assert lost.serial in in_decimal.err
        name = AUTHORITY.replace("=", " = ")
        said = rivven.json(
            f"revocation create --serial serial={lost.serial.upper()} --issuer 'issuer={name}'"
        )
        assert (said["issuer"], said["warning"]) == (AUTHORITY, "")
        assert len(said["sessions_ended"]) == len(said["remaining"]) == 1
        assert is_refused(mtls.with_certificate(lost))
        assert second.metadata().brokers


@pytest.mark.parametrize("spelling", ["id-of-{}", "{}", "idp-{}", "User:idp-{}"])
def test_subject_is_revoked_by_any_of_its_names_with_its_tokens(broker, rivven, issuer, spelling):
    name, web = fresh(), web_of(broker)
    jwt = issuer.token(sub=f"id-of-{name}", login=name)
    made = web.with_token(jwt).post("/v1/tokens", {"name": "left behind"}).json
    with (
        login(broker, jwt),
        login(broker, made["token"]),
        login(broker, issuer.token(login="other")) as other,
    ):
        words = f"--subject {spelling.format(name)} --issuer {issuer.url}/ --issued-before now"
        said = rivven.json(f"revocation create {words}")
        assert works(other)
    assert len(said["sessions_ended"]) == 2 and said["tokens_refused"] == [made["info"]["id"]]
    assert not said["warning"] and "remaining" not in said
    assert [web.with_token(each).get("/v1/whoami").status for each in (jwt, made["token"])] == [401, 401]


def test_jwt_whose_issuer_has_another_spelling_is_not_verified(broker, issuer):
    jwt = issuer.token(login="exact", iss=f"{issuer.url}/")
    assert web_of(broker).with_token(jwt).get("/v1/whoami").status == 401


def test_revocation_that_reaches_less_far_than_the_one_it_replaces_is_reported(rivven, issuer):
    words = f"revocation create --subject twice --issuer {issuer.url} --issued-before"
    assert "warning" not in rivven(f"{words} now").err
    assert "are accepted again" in rivven(f"{words} 1h").err


def test_revocation_that_cannot_match_is_reported_when_made_and_by_doctor(broker, rivven, issuer, authority):
    hints = {
        "--serial 2 --issuer 'Rivven clients'": repr(AUTHORITY),
        f"--certificate {authority.ca}": "ca_path",
        f"--jti 3 --issuer {issuer.url}/.well-known": repr(issuer.url),
        "--jti 'four '": "'four'",
    }
    for words, hint in hints.items():
        assert hint in rivven(f"revocation create {words}").err
    findings = rivven("doctor").out
    assert all(hint in findings for hint in (*hints.values(), "CN=Riven clients"))
    broker.until(lambda: broker.logs("CN=Riven clients"))
