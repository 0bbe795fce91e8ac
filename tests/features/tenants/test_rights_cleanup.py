"""Rights end with their owner, and whoever passes a name or a token on hears what goes with it."""

import json

import pytest

from rivven_client.admin.http import path
from rivven_client.admin.security import Rule
from rivven_client.failures import NotAllowed
from tests.conformance.client import fresh
from tests.features.data_rules.canary import CARDS, masked_order, order
from tests.features.tenants.exchanging import EXTRA, form, give, http, login, part
from tests.features.tiered_storage.tiered import produce
from tests.features.transforms.runners import CommittedReader
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account
from tests.shipped.tenants import admin_of, api_of, make_tenant, rivven_as

pytestmark = pytest.mark.slow

READ = ("topic:*", "consume")
UNMASK = ("rule:cards", "unmask")


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("broker"), extra=EXTRA).unharmed() as started:
        yield started


@pytest.fixture(scope="module")
def acme(broker):
    tenant = make_tenant(broker, "acme", ("prod", "dev"))
    with tenant.admin() as admin:
        admin.create_topic("masked-orders", partitions=1)
        admin.apply_data_rules([CARDS])
    produce(tenant.connection(), "masked-orders", [order(1)])
    return tenant


def new_user(api, name):
    return api.post(path("users"), {"name": name})


def first_value(broker, account):
    with CommittedReader(broker.connection(account=account), "masked-orders") as reader:
        return broker.until(reader.values)[0]


@pytest.mark.nightly_variants
@pytest.mark.parametrize("by_kafka", [True, False])
def test_a_deleted_user_loses_its_roles_in_the_tenant_and_in_every_namespace(broker, acme, by_kafka):
    name, api = fresh("sam"), acme.api()
    password = new_user(api, name)["password"]
    give(api, f"{name}-prod", f"user:{name}", READ, UNMASK)
    give(acme.api("dev"), f"{name}-dev", f"user:{name}", READ)
    api.post(path("tenants", "acme", "rbac", "groupings"), {"role": "role:readonly", "user": f"user:{name}"})
    api.post(path("roles", f"{name}-prod", "members"), {"members": ["user:colleague"]})
    assert first_value(broker, Account(f"{name}@acme/prod", password)) == order(1)
    assert len(api.get(path("users", name, "rights"))["rights"]) == 3
    if by_kafka:
        acme.rivven("user", "delete", name, "--yes", check=True)
    else:
        api.delete(path("users", name))
    made = new_user(api, name)
    assert made["rights"] == []
    left = api.listing(path("roles", f"{name}-prod", "members"))
    assert [each["member"] for each in left] == ["user:colleague"]
    api.post(path("roles", "consumer", "members"), {"members": [f"user:{name}"]})
    assert first_value(broker, Account(f"{name}@acme/prod", made["password"])) == masked_order(1)


def test_creating_a_user_reports_existing_rights_that_already_apply_to_the_name(broker, tmp_path):
    name, api = fresh("sam"), api_of(broker)
    new_user(api, name)
    give(api, name, f"user:{name}", UNMASK)
    give(api, "staff", "group:staff", READ)
    with admin_of(broker) as admin:
        admin.add_rules(Rule(f"User:{name}", "*", "topic", "stock", "literal", "read", "allow"))
        admin.delete_user(name)
        [acl] = admin.user_rights(name)
    assert "ALLOW READ on TOPIC 'stock'" in acl
    (tmp_path / "users.yaml").write_text(json.dumps({"users": [{"name": name, "groups": ["staff"]}]}))
    planned = rivven_as(broker, None, "apply", "-f", tmp_path / "users.yaml", "--dry-run", check=True)
    assert f"already applies: role staff; already applies: {acl}" in planned.stdout
    made = rivven_as(broker, None, "user", "create", name, "--generate", "--group", "staff", check=True)
    assert made.stderr.splitlines() == [
        f"rivven: already applies to user {name}: {right}" for right in ("role staff", acl)
    ]
    assert rivven_as(broker, None, "user", "create", fresh(), "--generate", check=True).stderr == ""


def test_apply_command_prunes_a_user_together_with_its_role_membership(broker, tmp_path):
    name, file = fresh("sam"), tmp_path / "set.yaml"
    apply = "apply", "-f", file, "--name", name, "--prune"
    role = {"name": "consumer", "members": [f"user:{name}"]}
    file.write_text(json.dumps({"users": [{"name": name}], "roles": [role]}))
    rivven_as(broker, None, *apply, check=True)
    file.write_text(json.dumps({"users": []}))
    assert "2 deleted" in rivven_as(broker, None, *apply, check=True).stdout


@pytest.mark.parametrize("holds", [True, False])
def test_exchanged_token_sees_unmasked_data_only_if_requested_and_its_user_has_the_unmask_right(
    broker, acme, holds
):
    name, api = fresh("app"), acme.api()
    secret = name, new_user(api, name)["password"]
    give(api, name, f"user:{name}", READ, UNMASK if holds else ("rule:other", "unmask"))

    def read_with(scope):
        token = form(broker, auth=secret, grant_type="client_credentials", scope=scope).json()["access_token"]
        with login(broker, token) as client:
            return client.values("masked-orders")[0], any(
                "rule:cards" in each for each in part(token)["perms"]
            )

    wanted = (order(1), True) if holds else (masked_order(1), False)
    assert read_with("stream.subscribe namespace:acme/prod") == (masked_order(1), False)
    assert read_with("stream.subscribe unmask namespace:acme/prod") == wanted
    assert read_with("stream.subscribe:stream:acme/prod/masked-* unmask:rule:acme/prod/cards") == wanted
    body = {"requested": ["unmask"], "resources": ["rule:acme/prod/cards"]}
    answer = http(
        broker, "POST", "/v1/tenants/acme/token/exchange", auth=(f"{name}@acme", secret[1]), json=body
    )
    assert answer.status_code == (200 if holds else 403)


def test_delegated_admin_grants_unmask_only_if_it_holds_unmask(broker, acme):
    name, api = fresh("lead"), acme.api()
    lead = api_of(broker, Account(f"{name}@acme/prod", new_user(api, name)["password"]))
    give(api, name, f"user:{name}", ("*", "rbac.policy.manage"), UNMASK)
    route = path("tenants", "acme", "rbac", "policies")
    policy = {"subject": f"role:{name}-team", "action": "unmask", "object": "rule:acme/prod/cards"}
    lead.post(route, policy)
    assert policy in list(api.listing(route))
    with pytest.raises(NotAllowed):
        lead.post(route, policy | {"object": "rule:acme/prod/*"})


def test_export_command_warns_of_the_shared_topics_that_it_leaves_out(broker, acme):
    zeta = make_tenant(broker, "zeta")
    acme.api().post(path("exports"), {"topic": "masked-orders", "to": "zeta/prod"})
    zeta.api().post(path("imports"), {"source": "acme/prod/masked-orders", "alias": "partner"})
    told = acme.rivven("export", check=True).stderr
    assert "leaves out the export of masked-orders to zeta/prod" in told
    assert "leaves out what is inside the namespace acme/dev" in told
    told = zeta.rivven("export", check=True).stderr
    assert "leaves out the import of acme/prod/masked-orders as partner" in told
