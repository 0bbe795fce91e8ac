"""The issuers of a broker: taken from configuration and file, followed, and what a change ends."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
import yaml

from rivven.clock import SystemClock
from rivven.config.load import ConfigError, validate
from rivven.config.models import Config
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.core.tasks import Tasks
from rivven.core.watched_files import reload_all
from rivven.identity.authenticator import Credential
from rivven.identity.oidc import oidc_service as oidc_module
from rivven.identity.oidc.oidc_service import Oidc
from rivven.identity.oidc.service_accounts import FORMER_ISSUERS_MAX
from rivven.identity.oidc.stored_issuers import ISSUERS_NAME, StoredIssuers, read_issuers, write_issuers
from rivven.identity.sessions import Sessions
from rivven.rights.authorizer import Subject
from rivven.rights.roles import RoleDirectory
from rivven.telemetry import Metrics
from rivven.types import Principal
from tests.shipped.service_accounts import CLUSTER, ScriptedCluster, project
from tests.unit.identity.own_names import NAMES
from tests.unit.waiting import until

ONE, TWO = "https://localhost:1/one", "https://localhost:1/two"
SERVER = {"tls": {"cert_path": "c", "key_path": "k", "ca_path": "ca", "client_auth": "required"}}


LISTENER = {"name": "main", "bind": "127.0.0.1:1", "protocol": "sasl_ssl", "sasl": ["OAUTHBEARER"]}


def config(oidc: dict[str, Any], **keys: Any) -> Config:
    return validate({"listeners": [LISTENER], "server": SERVER, "auth": {"oidc": oidc}} | keys, "test")


def entry(issuer: str, prefix: str) -> dict[str, Any]:
    return {
        "issuer": issuer,
        "audiences": ["rivven"],
        "prefix": prefix,
        "groups_claim": "groups",
        "group_roles": {"dev": "producer"},
    }


@dataclass
class Live:
    """A session begun by a JWT."""

    id: str
    issuer: str
    version: int
    name: str = "kc-alice"
    token_id: str = ""
    ended: list[str] = field(default_factory=list)
    expires_at_ms: int | None = None
    connected_at_ms: int = 0
    client_software: str = ""

    @property
    def subject(self) -> Subject:
        return Subject(Principal("User", self.name), "10.0.0.1", groups=("kc-dev",))

    @property
    def credentials(self) -> tuple[Credential, ...]:
        return (Credential("jwt", self.token_id, issuer=self.issuer, version=self.version),)

    def still_trusted(self) -> str | None:
        return None

    def end(self, reason: str) -> None:
        self.ended.append(reason)


class World:
    def __init__(self, settings: Config) -> None:
        self.tasks = Tasks()
        self.roles = RoleDirectory()
        self.sessions = Sessions()
        self.revoked: dict[str, str] = {}
        """The reason, by a token's id or by its issuer."""
        self.oidc = Oidc(
            settings,
            names=NAMES,
            revoked=lambda credential: self.revoked.get(credential.id) or self.revoked.get(credential.issuer),
            clock=SystemClock(),
            tasks=self.tasks,
            metrics=Metrics(),
            roles=self.roles,
        )

    def live(self, issuer: str, **facts: Any) -> Live:
        found = self.oidc.issuers.find(issuer)
        assert found is not None
        live = Live(self.sessions.new_id(), issuer, found[1], **facts)
        self.sessions.add(live)
        return live


def write(path: Path, *issuers: str) -> None:
    lines = [
        f"- {{issuer: '{issuer}', audiences: [rivven], prefix: '{issuer[-3:]}-'}}\n" for issuer in issuers
    ]
    path.write_text("issuers:\n" + "".join(lines))


async def test_groups_of_configured_issuers_get_their_mapped_roles() -> None:
    world = World(config({"issuers": [entry(ONE, "one-"), entry(TWO, "two-")]}))
    world.oidc.start(world.sessions)
    assert world.oidc.issuers.names() == [ONE, TWO]
    assert world.roles.roles_of("one-alice", ("one-dev",)) == ("producer",)
    assert world.roles.roles_of("alice", ("dev",)) == ()
    [first, _] = world.roles.bindings()
    assert (first.member, first.role, first.source, first.where) == (
        "Group:one-dev",
        "producer",
        "issuer",
        ONE,
    )
    await world.tasks.cancel_all()


async def test_unknown_role_in_an_issuers_mapping_is_reported_by_name(
    caplog: pytest.LogCaptureFixture,
) -> None:
    issuer = entry(ONE, "one-")
    world = World(config({"issuers": [issuer | {"group_roles": {"dev": "producer", "ops": "porducer"}}]}))
    world.oidc.start(world.sessions)
    [warning] = [text for text in caplog.messages if "role" in text]
    assert warning == f"issuer {ONE}: the group one-ops has the role porducer, which does not exist"
    await world.tasks.cancel_all()


async def test_world_writable_issuers_file_stops_the_start(tmp_path: Path) -> None:
    path = tmp_path / "issuers.yaml"
    write(path, ONE)
    path.chmod(0o666)
    with pytest.raises(StartFailed, match="every user of this machine may change the file: chmod o-w"):
        World(config({"issuers_file": str(path)})).oidc.start(Sessions())
    path.chmod(0o664)
    world = World(config({"issuers_file": str(path)}))
    world.oidc.start(world.sessions)
    await world.tasks.cancel_all()


async def test_jwt_session_ends_when_its_issuer_is_removed_or_its_name_becomes_local(tmp_path: Path) -> None:
    path = tmp_path / "issuers.yaml"
    write(path, ONE, TWO)
    world = World(config({"issuers_file": str(path)}))
    world.oidc.start(world.sessions)
    gone, stays = world.live(ONE), world.live(TWO)
    ours = world.live(TWO, name="alice")
    assert ours.ended == ["the user name 'alice' is that of a local user"]
    world.revoked["bad"] = "revoked: jwt-id bad"
    assert world.live(TWO, token_id="bad").ended == ["revoked: jwt-id bad"]
    write(path, TWO)
    await until(lambda: gone.ended, 5)
    assert gone.ended == [f"the issuer {ONE} is no longer trusted"]
    assert stays.ended == []
    await world.tasks.cancel_all()


async def test_a_token_made_with_a_jwt_outlives_neither_its_issuer_nor_its_revocation(tmp_path: Path) -> None:
    """Other settings of the issuer do not concern it, nor which start of the broker it was made in."""
    path = tmp_path / "issuers.yaml"
    write(path, ONE)
    world = World(config({"issuers_file": str(path)}))
    world.oidc.start(world.sessions)
    made_with = Credential("jwt", "id-1", issuer=ONE)
    assert world.oidc.issuers.problem_of(made_with) is not None  # version 0: a JWT's session would end
    assert world.oidc.origin_problem(made_with) is None
    world.revoked["id-1"] = "revoked: jwt-id id-1"
    assert world.oidc.origin_problem(made_with) == "revoked: jwt-id id-1"
    other = Credential("jwt", "id-2", issuer=TWO)
    assert world.oidc.origin_problem(other) == f"the issuer {TWO} is no longer trusted"
    await world.tasks.cancel_all()


@pytest.mark.medium
@pytest.mark.parametrize(
    "text", ["issuers: [", "issuers: 7", "issuers: [{issuer: 'https://x.example'}]", None]
)
async def test_unusable_issuers_file_keeps_the_previous_issuers(
    tmp_path: Path, text: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "issuers.yaml"
    write(path, ONE)
    world = World(config({"issuers_file": str(path)}))
    world.oidc.start(world.sessions)
    if text is None:
        path.unlink()
    else:
        path.write_text(text)
    await until(lambda: "not reloaded" in caplog.text, 5)
    assert world.oidc.issuers.names() == [ONE]
    await world.tasks.cancel_all()


@pytest.mark.parametrize(
    ("issuers", "keys", "reason"),
    [
        (
            [entry(ONE, "")],
            {"listeners": [LISTENER, {"name": "m", "bind": "127.0.0.1:2", "protocol": "ssl"}]},
            "prefix",
        ),
        ([entry(ONE, "a-"), entry(TWO, "a-b-")], {}, "can be mistaken"),
        ([entry("http://localhost:1", "")], {}, "must be https"),
        ([entry(ONE, "a-"), entry(ONE, "b-")], {}, "given twice"),
    ],
)
async def test_conflicting_oidc_issuers_stop_the_start(
    tmp_path: Path, issuers: list[dict[str, Any]], keys: dict[str, Any], reason: str
) -> None:
    """Wherever they stand: in the configuration file they are refused when it is read."""
    with pytest.raises(ConfigError, match=f"auth.oidc.issuers.*{reason}"):
        config({"issuers": issuers}, **keys)
    path = tmp_path / "issuers.yaml"
    path.write_text(yaml.safe_dump({"issuers": issuers}))
    world = World(config({"issuers_file": str(path)}, **keys))
    with pytest.raises(StartFailed, match=reason) as caught:
        world.oidc.start(world.sessions)
    assert caught.value.exit_code is ExitCode.CONFIG
    assert caught.value.reason.startswith("auth.oidc: ")


async def test_missing_oidc_extra_stops_the_start_only_if_issuers_are_configured(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(oidc_module, "EXTRA_MODULES", ("jwt", "no_such_module"))
    World(config({})).oidc.start(Sessions())
    with pytest.raises(StartFailed, match="needs the Python modules no_such_module") as caught:
        World(config({"issuers": [entry(ONE, "one-")]})).oidc.start(Sessions())
    assert caught.value.hint.endswith(" -m pip install PyJWT httpx")


RENAMED = "https://renamed.example.com"


@pytest.fixture
def cluster(pki, tmp_path):
    with ScriptedCluster(pki, tmp_path) as cluster:
        yield cluster


@asynccontextmanager
async def in_kubernetes(section, **oidc):
    data_dir = str(Path(section["token_path"]).parent)
    world = World(config({"kubernetes": section, **oidc}, data_dir=data_dir))
    try:
        world.oidc.start(world.sessions)
        yield world
    finally:
        await world.tasks.cancel_all()


async def change_issuer(world, cluster, issuer):
    cluster.rotate(issuer)
    await until(lambda: issuer in world.oidc.issuers.names(), 30)


async def test_changed_kubernetes_issuer_keeps_the_sessions_of_the_former_one(cluster):
    async with in_kubernetes(cluster.section()) as world:
        [before] = world.live(CLUSTER).credentials
        await change_issuer(world, cluster, RENAMED)
        assert world.oidc.issuers.problem_of(before) is None
        assert {source.url for source in world.oidc.sources.values()} == {f"{cluster.url}/openid/v1/jwks"}


async def test_former_kubernetes_issuer_and_its_sessions_end_after_the_configured_time(cluster):
    async with in_kubernetes(cluster.section(former_issuer_secs=0)) as world:
        session = world.live(CLUSTER)
        await change_issuer(world, cluster, RENAMED)
        await until(lambda: session.ended, 30)
        assert session.ended == [f"the issuer {CLUSTER} is no longer trusted"]
        assert list(world.oidc.sources) == [RENAMED]


@pytest.mark.medium
async def test_kubernetes_issuer_that_comes_back_is_current_again_and_does_not_end(cluster):
    async with in_kubernetes(cluster.section(former_issuer_secs=1)) as world:
        await change_issuer(world, cluster, RENAMED)
        cluster.rotate(CLUSTER)
        await until(lambda: RENAMED not in world.oidc.issuers.names(), 30)
        assert world.oidc.issuers.names() == [CLUSTER]


async def test_restart_keeps_the_former_kubernetes_issuer_and_does_not_prolong_it(cluster):
    data_dir = cluster.file.parent
    async with in_kubernetes(cluster.section()) as world:
        await change_issuer(world, cluster, RENAMED)
        await until(lambda: read_issuers(data_dir).former, 30)
    ends_at_ms = read_issuers(data_dir).former[CLUSTER] - 3_600_000  # An hour has passed.
    write_issuers(data_dir, StoredIssuers(RENAMED, {CLUSTER: ends_at_ms}))
    async with in_kubernetes(cluster.section()) as world:
        assert world.oidc.issuers.names() == [RENAMED, CLUSTER]
    assert read_issuers(data_dir).former[CLUSTER] < ends_at_ms + 600_000


async def test_kubernetes_issuer_that_changed_while_the_broker_was_down_becomes_the_former_one(cluster):
    async with in_kubernetes(cluster.section()):
        pass
    cluster.rotate(RENAMED)
    async with in_kubernetes(cluster.section()) as world:
        assert world.oidc.issuers.names() == [RENAMED, CLUSTER]
    async with in_kubernetes(cluster.section(former_issuer_secs=0)) as world:
        assert world.oidc.issuers.names() == [RENAMED]


async def test_stored_kubernetes_issuer_is_not_trusted_after_its_end_or_from_a_damaged_file(cluster, caplog):
    write_issuers(cluster.file.parent, StoredIssuers(CLUSTER, {RENAMED: 1}))
    async with in_kubernetes(cluster.section()) as world:
        assert world.oidc.issuers.names() == [CLUSTER]
    (cluster.file.parent / ISSUERS_NAME).write_text("{")
    async with in_kubernetes(cluster.section()) as world:
        assert world.oidc.issuers.names() == [CLUSTER]
    assert "cannot be read" in caplog.text


@pytest.mark.medium
async def test_only_the_latest_former_kubernetes_issuers_are_trusted(cluster):
    names = [f"{RENAMED}/{number}" for number in range(FORMER_ISSUERS_MAX + 1)]
    async with in_kubernetes(cluster.section()) as world:
        for name in names:
            await change_issuer(world, cluster, name)
        assert sorted(world.oidc.issuers.names()) == names


@pytest.mark.medium
@pytest.mark.parametrize(("named", "other"), [(CLUSTER, RENAMED), (RENAMED, CLUSTER)])
async def test_revocation_for_one_kubernetes_issuer_holds_for_the_other_but_no_third(cluster, named, other):
    async with in_kubernetes(cluster.section(), issuers=[entry(ONE, "one-")]) as world:
        await change_issuer(world, cluster, RENAMED)
        world.revoked[named] = "revoked: jwt-subject orders"
        assert world.live(other).ended == ["revoked: jwt-subject orders"]
        assert world.live(ONE).ended == []


@pytest.mark.medium
@pytest.mark.parametrize(
    ("claims", "reason"),
    [
        ({"iss": "kubernetes/serviceaccount"}, "is no https URL"),
        ({"iss": RENAMED, "aud": ["rivven"]}, "is the API server's"),
        ({"iss": ONE}, "an issuer is given twice"),
    ],
)
async def test_unusable_own_token_changes_no_issuer_and_is_reported(cluster, caplog, claims, reason):
    async with in_kubernetes(cluster.section(), issuers=[entry(ONE, "one-")]) as world:
        project(cluster.file, cluster.account("default", "rivven", **({"aud": [CLUSTER]} | claims)))
        await until(lambda: reason in caplog.text, 30)
        assert world.oidc.issuers.names() == [ONE, CLUSTER]
        assert any(reason in line for line in await reload_all())


@pytest.mark.medium
async def test_kubernetes_issuer_is_followed_while_the_issuers_file_is_unusable(cluster, tmp_path, caplog):
    path = tmp_path / "issuers.yaml"
    write(path, ONE)
    async with in_kubernetes(cluster.section(), issuers_file=str(path)) as world:
        path.write_text("issuers: [")
        await until(lambda: "not reloaded" in caplog.text, 30)
        await change_issuer(world, cluster, RENAMED)
        write(path, TWO)
        await until(lambda: world.oidc.issuers.names() == [TWO, RENAMED, CLUSTER], 30)
