"""The service that makes and changes tokens."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from rivven.cluster.metadata.revocations import Revocation, Revocations, Revoke
from rivven.cluster.metadata.token_records import OwnerGroups, TokenOrigin
from rivven.core.tasks import Tasks
from rivven.errors import ErrorCode, RivvenError
from rivven.identity.authenticator import Authenticated, Credential, Rejected
from rivven.identity.tokens.token_format import NewToken, parse_token
from rivven.identity.tokens.token_service import may_manage_tokens
from rivven.rights.authorizer import Subject
from rivven.testing.canary import leaks
from rivven.types import ANONYMOUS, Principal
from tests.unit.api.token_world import ALICE, HOUR, TokenWorld

HOST = "10.0.0.1"


@pytest.fixture
async def world(tasks: Tasks) -> TokenWorld:
    made = TokenWorld(tasks)
    await made.metadata.start()
    return made


def verify(world: TokenWorld, new: NewToken) -> Authenticated | Rejected:
    return world.authentication.verify(new.text, host=HOST, now_ms=world.clock.now_ms())


async def test_issued_token_authenticates_its_owner(world: TokenWorld) -> None:
    token, new = await world.issue(label="service-a", scope=("role:producer",))
    assert parse_token(new.text) == (token.token_id, new.secret)
    proved = verify(world, new)
    assert isinstance(proved, Authenticated)
    assert (proved.principal, proved.scope) == (ALICE, ("role:producer",))
    assert world.service.find(token.token_id).last_used_from == HOST  # type: ignore[union-attr]
    assert world.tokens.find(token.token_id).last_used_ms is None  # type: ignore[union-attr]


async def test_token_records_whether_its_owner_is_a_local_user(world: TokenWorld) -> None:
    local, _ = await world.issue()
    foreign, _ = await world.issue(Principal("User", "idp-carol"))
    assert (local.local_owner, foreign.local_owner) == (True, False)


async def test_token_rotation_keeps_id_and_salt_and_invalidates_the_old_secret(world: TokenWorld) -> None:
    token, old = await world.issue()
    rotated, new = await world.service.rotate(token.token_id, HOUR // 2)
    assert (rotated.token_id, new.token_id, rotated.version) == (token.token_id, token.token_id, 2)
    salts = {verifier.salt for secret in (rotated.secret, token.secret) for verifier in secret.verifiers}
    assert len(salts) == 1, "a SCRAM login says its salt before it shows which secret it has"
    assert isinstance(verify(world, old), Authenticated)
    assert isinstance(verify(world, new), Authenticated)
    world.clock.at_ms += HOUR // 2
    assert isinstance(verify(world, old), Rejected)
    assert isinstance(verify(world, new), Authenticated)
    again, newest = await world.service.rotate(token.token_id, 0)
    assert again.version == 3
    assert isinstance(verify(world, new), Rejected)
    assert isinstance(verify(world, newest), Authenticated)


JWT = Credential("jwt", "id-1", 7, "https://issuer", "alice", 5)
CERTIFICATE = Credential("certificate", "ab" * 32, 0, "CN=CA", serial="a3f")


async def test_token_records_the_jwt_or_certificate_that_it_was_created_with(world: TokenWorld) -> None:
    of_jwt, _ = await world.issue(made_with=JWT)
    of_certificate, _ = await world.issue(made_with=CERTIFICATE)
    own, _ = await world.issue(made_with=Credential("password", "alice", 1))
    assert of_jwt.origin == TokenOrigin("jwt", "id-1", "https://issuer", "alice", issued_at_ms=5)
    assert of_certificate.origin == TokenOrigin("certificate", "ab" * 32, "CN=CA", serial="a3f")
    assert own.origin is None
    rotated, _ = await world.service.rotate(of_jwt.token_id, 0)
    assert rotated.origin == of_jwt.origin
    renewed, _ = await world.service.rotate(of_jwt.token_id, 0, CERTIFICATE)
    assert renewed.origin == of_certificate.origin


OPS, AUDITOR = Principal("User", "ops"), Principal("User", "auditor")
NEWER = Credential("certificate", "cd" * 32, 0, "CN=CA", serial="b40")


@pytest.mark.parametrize(
    ("creator", "made_with", "by", "rotated_with", "holder"),
    [
        (OPS, CERTIFICATE, OPS, NEWER, OPS),
        (OPS, CERTIFICATE, AUDITOR, NEWER, AUDITOR),
        (OPS, CERTIFICATE, ALICE, NEWER, ALICE),
        (OPS, JWT, OPS, NEWER, OPS),
        (ALICE, Credential("password", "alice", 1), OPS, NEWER, OPS),
        (OPS, CERTIFICATE, OPS, Credential("password", "ops", 1), None),
        (OPS, CERTIFICATE, OPS, JWT, None),
        (ALICE, CERTIFICATE, OPS, NEWER, None),
        (ALICE, JWT, OPS, NEWER, None),
        (ALICE, Credential("provider", "alice"), OPS, NEWER, None),
        (OPS, Credential("transform", "copy"), OPS, NEWER, None),
    ],
)
async def test_rotation_moves_the_tie_to_a_holder_or_keeps_it(
    world, creator, made_with, by, rotated_with, holder
):
    token, _ = await world.issue(creator=creator, made_with=made_with)
    rotated, _ = await world.service.rotate(token.token_id, 0, rotated_with, by=by)
    if holder is None:
        assert (rotated.origin, rotated.certificate_holder) == (token.origin, token.certificate_holder)
    else:
        assert (rotated.origin.serial, rotated.certificate_holder) == (NEWER.serial, holder)
        again, _ = await world.service.rotate(token.token_id, 0, CERTIFICATE, by=OPS)
        assert (again.origin.serial, again.certificate_holder) == (CERTIFICATE.serial, OPS)


async def test_holder_of_a_token_that_an_earlier_release_has_stored(world: TokenWorld) -> None:
    token, _ = await world.issue()
    own = replace(token, origin=TokenOrigin("certificate", "ab" * 32, "CN=CA", "CN=somebody", "a3f"))
    for_another = replace(own, creator=OPS, local_owner=False, owner_groups=OwnerGroups((), (), 0))
    assert (own.certificate_holder, for_another.certificate_holder) == (ALICE, OPS)
    rotated = replace(for_another, version=2)
    assert rotated.certificate_holder == ALICE, "the owner may have rotated it with a certificate"
    assert replace(rotated, local_owner=True).certificate_holder == OPS
    assert replace(rotated, owner_groups=None).certificate_holder == OPS, "the owner has never logged in"


async def test_renew_and_expire_find_a_token_by_its_secret(world: TokenWorld) -> None:
    _, new = await world.issue(validity_ms=1000)
    moved = await world.service.renew(new.secret, ALICE, HOUR)
    assert moved.expires_at_ms == world.clock.now_ms() + HOUR
    ended = await world.service.expire(new.secret, ALICE, -1)
    assert ended.revoked_at_ms == world.clock.now_ms()
    with pytest.raises(RivvenError) as caught:
        await world.service.renew(b"another", ALICE, 1)
    assert caught.value.code is ErrorCode.DELEGATION_TOKEN_NOT_FOUND


async def test_unknown_token_cannot_be_revoked_or_rotated(world: TokenWorld) -> None:
    for change in (world.service.revoke("nothing"), world.service.rotate("nothing", 0)):
        with pytest.raises(RivvenError) as caught:
            await change
        assert caught.value.code is ErrorCode.DELEGATION_TOKEN_NOT_FOUND
    assert world.service.find("nothing") is None


async def test_journal_and_reprs_contain_no_token_secret(world: TokenWorld) -> None:
    token, new = await world.issue()
    rotated, newer = await world.service.rotate(token.token_id, HOUR)
    said = {f"record {n}": record.value for n, record in enumerate(world.journal.records)}
    said["reprs"] = repr([token, rotated, new, newer]).encode()
    secrets = [form for item in (new, newer) for form in (item.secret, item.kafka_password, item.text)]
    assert leaks(secrets, said) == []
    assert leaks([token.token_id], said) != [], "the control"


@pytest.mark.parametrize(
    ("principal", "credential", "scope", "may"),
    [
        (ALICE, Credential("password", "alice"), None, True),
        (ALICE, Credential("certificate", "ab"), None, True),
        (ALICE, Credential("jwt", "j"), None, True),
        (ALICE, Credential("token", "t"), None, False),
        (ALICE, Credential("jwt", "j"), ("topic:a:produce",), False),
        (ANONYMOUS, Credential(), None, False),
    ],
)
def test_right_to_manage_tokens_depends_on_principal_scope_and_credential(
    principal: Principal, credential: Credential, scope: tuple[str, ...] | None, may: bool
) -> None:
    assert may_manage_tokens(Subject(principal, HOST, scope=scope), credential) is may


async def test_forward_clock_jump_drops_no_token_and_no_revocation(world: TokenWorld) -> None:
    async def revoke(serial: str) -> None:
        ends_ms = world.clock.now_ms() + HOUR
        await world.metadata.submit(Revoke(Revocation("jwt-id", serial, forget_after_ms=ends_ms)))

    _, new = await world.issue()
    await revoke("first")
    world.clock.set_by(10_000 * HOUR)
    await world.issue()
    await revoke("second")
    world.clock.set_by(-10_000 * HOUR)
    assert isinstance(verify(world, new), Authenticated)
    assert len(world.metadata.image.of(Revocations)) == 2


async def test_disabled_user_gets_no_token(world: TokenWorld) -> None:
    world.users["alice"].enabled = False
    with pytest.raises(RivvenError, match="is disabled"):
        await world.issue()


async def test_token_is_revoked_if_its_owner_is_deleted_while_it_is_made(world: TokenWorld) -> None:
    world.metadata.on_commit(lambda _events: world.users.clear())
    with pytest.raises(RivvenError, match="deleted meanwhile"):
        await world.issue()
    assert [token.state(world.clock.now_ms()) for token in world.tokens] == ["revoked"]
