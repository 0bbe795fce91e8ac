"""Rules, revocations and tokens that do not do what their authors meant."""

from rivven.types import Operation, ResourceType
from rivven_client.admin import rest
from tests.cli.in_process import Terminal
from tests.conformance.client import Client
from tests.health.stage import proves
from tests.health.tenancy import broker_with_tenant, found_for
from tests.shipped.registry import user_with
from tests.shipped.tenants import api_of

DENY = "--deny --resource topic:wages --action consume --principal"
MISSPELT = "RULE_MATCHES_NOTHING"


def subjects(broker, account, code):
    return {finding.subject for finding in found_for(broker, account, code)}


@proves(MISSPELT)
def misspelt_names(stage):
    broker, tenant = stage.shared(broker_with_tenant)
    operator, alice = Terminal(broker), Terminal(broker, tenant.account())
    operator(f"acl create {DENY} role:Consumer")
    api_of(broker).post("/v1/quotas", {"entity": {"user": "user:admin"}, "values": {"producer_byte_rate": 1}})
    token = api_of(broker).post("/v1/tokens", {"name": "slip", "scope": ["role:consumr"]})["info"]["id"]
    alice(f"acl create {DENY} user:Alice")
    alices_token = tenant.api().post("/v1/tokens", {"name": "slip", "scope": ["role:Producer"]})["info"]["id"]

    def kinds(account):
        return {subject.split()[0] for subject in subjects(broker, account, MISSPELT)}

    found = stage.see(broker)
    assert {"quota user=user:admin", f"scope role:consumr of token {token}"} < {
        each.subject for each in found
    }
    assert any("did you mean role:consumer?" in each.text for each in found if "ACL deny" in each.subject)
    assert "Alice" not in str(found) and alices_token not in str(found)
    of_tenant = str(subjects(broker, tenant.account(), MISSPELT))
    assert "ACL deny User:Alice read topic:wages" in of_tenant and alices_token in of_tenant
    assert "Consumer" not in of_tenant and "admin" not in of_tenant and token not in of_tenant
    with Client(broker.connection()) as client:
        observer = client.create_user()
        client.allow(observer.user, Operation.DESCRIBE, ResourceType.CLUSTER, "kafka-cluster")
    assert kinds(observer) == {"ACL"}, "it may list no quota or token"

    operator("acl delete --principal role:Consumer --yes")
    operator("quota delete --user user:admin producer_byte_rate")
    api_of(broker).delete(f"/v1/tokens/{token}")
    stage.see_gone(broker)


@proves("TOKEN_ESCAPES_DENIALS")
def token_of_an_owner_with_unknown_groups(stage):
    broker, tenant = stage.shared(broker_with_tenant)
    code, api = "TOKEN_ESCAPES_DENIALS", api_of(broker)
    token = api.post("/v1/tokens", {"name": "job", "owner": "User:outsider"})["info"]["id"]
    Terminal(broker)(f"acl create {DENY} group:guests")
    [finding] = stage.see(broker)
    assert token in finding.subject and "User:outsider" in finding.text
    for reader in tenant.account(), user_with(broker, {"cluster": ["describe"]}):
        assert not found_for(broker, reader, code)
    api.delete(f"/v1/tokens/{token}")
    stage.see_gone(broker)
    Terminal(broker)("acl delete --principal group:guests --yes")


@proves("REVOCATION_MAY_MISS")
def revocation_without_an_issuer(stage):
    broker, tenant = stage.shared(broker_with_tenant)
    entry = api_of(broker).post("/v1/revocations", {"kind": "jwt-id", "value": "four"})
    [finding] = stage.see(broker)
    assert "no issuer of JWTs is trusted" in finding.text and entry["id"] in finding.remedy
    assert not found_for(broker, tenant.account(), "REVOCATION_MAY_MISS")
    rest.delete_revocation(api_of(broker), entry["id"])
    stage.see_gone(broker)
