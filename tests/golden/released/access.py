"""Users, roles, ACLs, tokens and revocations as a release stores them, and what each login may then do."""

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.protocol.scram import ScramMechanism, salted_password
from rivven_client.admin import rest
from tests.conformance.client import Client
from tests.conformance.transactional import worst
from tests.conformance.web import web_of
from tests.shipped.command import execute
from tests.shipped.connection import Account
from tests.shipped.tenants import api_of

ISSUER = "https://id.example.com"
"""Tokens and revocations store it, so it must not hold the port of the day. Nothing is fetched from it."""
PASSWORD = "Made-for-this-test-1"
NEWER_PASSWORD = "Made-for-this-test-2"
GROUPS = {"reader": [], "member": ["staff"], "denied": ["staff"], "disabled": ["staff"], "deleted": ["staff"]}
REVOCATIONS = [
    {"kind": "jwt-id", "value": "stolen", "issuer": ISSUER},
    {"kind": "certificate-serial", "value": "0a3f", "issuer": "CN=Our CA,O=We"},
    {"kind": "certificate-fingerprint", "value": "ab" * 32},
]
ALLOWED, DENIED, NO_LOGIN = 200, 403, 401


def auth_section(issuer):
    trusted = issuer.settings(
        issuer=ISSUER, jwks_url=f"{issuer.url}/keys", groups_claim="groups", prefix="id-"
    )
    return {"oidc": {"issuers": [trusted]}}


def jwt_of(issuer, subject, now, group="staff", **claims):
    return issuer.token(subject, iss=ISSUER, now=now, exp=now + 86_400, groups=[group], **claims)


def deny_ledger(broker, connection, principal, *options):
    login = connection.librdkafka_file(broker.directory / "access.properties")
    rule = ["--principal", principal, "--resource", "topic:ledger", "--action", "*", *options]
    execute([broker.program, "--command-config", login, "acl", "add", "--deny", *rule], check=True)


def set_sha_512_password(client, user, password):
    """Kafka's request leaves the user's password for SCRAM-SHA-256 as it is."""
    kind, mechanism, salt = m.AlterUserScramCredentialsRequest, ScramMechanism.SCRAM_SHA_512, b"s" * 16
    newer = kind.ScramCredentialUpsertion(
        name=user,
        mechanism=mechanism.code,
        iterations=4096,
        salt=salt,
        salted_password=salted_password(mechanism, password, salt, 4096),
    )
    assert worst(client.call(ApiKey.ALTER_USER_SCRAM_CREDENTIALS, 0, kind(upsertions=[newer]))) == 0


def outcome(caller):
    return caller.get("/v1/topics/ledger").status


def fill(broker, connection, issuer, now):
    """Everybody gets the topic `ledger`, and some lose it again. Returns the notes for `assert_unchanged`."""
    api = api_of(broker)
    for name, groups in GROUPS.items():
        rest.create_user(api, body={"name": name, "password": PASSWORD, "groups": groups})
    permissions = [{"resource": "topic:ledger", "actions": ["consume", "describe"]}]
    rest.create_role(api, body={"name": "bookkeeper", "permissions": permissions})
    members = ["user:reader", "group:staff", "user:id-outsider", "user:id-leaver"]
    rest.add_members(api, "bookkeeper", members)
    deny_ledger(broker, connection, "user:denied")

    def token(creator, **fields):
        return rest.create_token(creator, body={"name": "released", **fields})

    tokens = {name: token(api, owner=f"User:{name}") for name in GROUPS}
    tokens["scoped"] = token(api, owner="User:reader", scope=["topic:jobs:consume"])
    for name in ("revoked", "before rotation"):
        tokens[name] = token(api, owner="User:reader")
    for name in ("outsider", "leaver"):
        tokens[name] = token(api_of(broker, token=jwt_of(issuer, name, now)))
    tokens["after rotation"] = rest.rotate_token(api, tokens["before rotation"]["info"]["id"], body={})
    rest.revoke_token(api, tokens["revoked"]["info"]["id"])
    rest.change_user(api, "disabled", body={"enabled": False})
    rest.delete_user(api, "deleted")
    leaver = {"kind": "jwt-subject", "value": "leaver", "issuer": ISSUER, "issued_before_ms": now * 1000 + 1}
    revocations = [rest.create_revocation(api, body=each)["id"] for each in (*REVOCATIONS, leaver)]
    secrets = {name: made["token"] for name, made in tokens.items()}
    notes = {"now": now, "tokens": secrets, "revocations": revocations}
    assert_unchanged(broker, issuer, notes)  # So the expectations are those of the release.
    return notes


def assert_unchanged(broker, issuer, notes):
    web = web_of(broker)

    def outcome_of_jwt(subject, **claims):
        return outcome(web.with_token(jwt_of(issuer, subject, notes["now"], **claims)))

    of_users = {
        "reader": ALLOWED,
        "member": ALLOWED,
        "denied": DENIED,
        "disabled": NO_LOGIN,
        "deleted": NO_LOGIN,
    }
    found = {name: outcome(web.as_user(Account(name, PASSWORD))) for name in GROUPS}
    assert found == of_users, found
    found = {name: outcome(web.with_token(token)) for name, token in notes["tokens"].items()}
    assert found == of_users | {
        "scoped": DENIED,
        "revoked": NO_LOGIN,
        "before rotation": NO_LOGIN,
        "after rotation": ALLOWED,
        "outsider": ALLOWED,
        "leaver": NO_LOGIN,
    }, found
    assert outcome_of_jwt("outsider", jti="stolen") == outcome_of_jwt("leaver") == NO_LOGIN
    assert outcome_of_jwt("outsider") == ALLOWED
    assert {each["id"] for each in rest.list_revocations(api_of(broker))} == set(notes["revocations"])


def restrict(broker, connection, issuer, notes):
    """After `fill`, take access away in the ways that need cluster level 11. Adds to its notes."""
    api, now = api_of(broker), notes["now"]
    for name in ("near", "far", "changer"):
        rest.create_user(api, body={"name": name, "password": PASSWORD, "groups": ["staff"]})
    deny_ledger(broker, connection, "user:near", "--host", "127.0.0.0/8")
    deny_ledger(broker, connection, "user:far", "--host", "10.0.0.0/8")
    with Client(connection) as client:
        set_sha_512_password(client, "changer", NEWER_PASSWORD)

    rest.add_members(api, "bookkeeper", ["user:id-temp", "user:id-named"])
    deny_ledger(broker, connection, "group:id-temps")
    temp = api_of(broker, token=jwt_of(issuer, "temp", now, group="temps"))
    notes["token of a temp"] = rest.create_token(temp, body={"name": "released"})["token"]
    named = {"kind": "jwt-subject", "value": "id-named", "issuer": ISSUER, "issued_before_ms": now * 1000 + 1}
    notes["revocations"].append(rest.create_revocation(api, body=named)["id"])
    assert_still_restricted(broker, issuer, notes)  # So the expectations are those of the release.


def assert_still_restricted(broker, issuer, notes):
    web = web_of(broker)
    assert outcome(web.as_user(Account("near", PASSWORD))) == DENIED
    assert outcome(web.as_user(Account("far", PASSWORD))) == ALLOWED
    assert outcome(web.as_user(Account("changer", PASSWORD))) == NO_LOGIN
    assert outcome(web.as_user(Account("changer", NEWER_PASSWORD))) == ALLOWED
    # Its owner does not log in again, so only the stored token knows the denied group.
    assert outcome(web.with_token(notes["token of a temp"])) == DENIED
    assert outcome(web.with_token(jwt_of(issuer, "named", notes["now"]))) == NO_LOGIN
