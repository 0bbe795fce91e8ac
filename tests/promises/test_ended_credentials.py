"""Whichever way a credential ends, what was made with it ends as the table says, and nothing else."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace

import pytest

from rivven_client.sync import Admin
from tests.conformance.bearer import put
from tests.features.tenants.exchanging import issuer_body
from tests.features.transforms import guests
from tests.features.transforms.modules import import_module
from tests.promises import credential_table as table
from tests.promises.credential_table import ENDINGS, NAMESPACE, TENANT, USES, Place, done
from tests.promises.logins import Site
from tests.shipped.connection import Account

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def places(tmp_path_factory, issuer) -> Iterator[dict[str, Place]]:
    site = Site(tmp_path_factory.mktemp("endings"), issuer)
    site.broker.change(tenants={"issuer_networks": ["127.0.0.1/32"]})
    with site.broker.unharmed():
        tenant = {"name": TENANT, "admin": "alice", "idp_issuers": [issuer_body(issuer)]}
        alice = Account(f"alice@{NAMESPACE}", done(site.web, "POST", "/v1/tenants", tenant)["password"])
        done(site.web, "POST", f"/v1/tenants/{TENANT}/namespaces", {"name": "prod"})
        accounts = {"": site.broker.admin, NAMESPACE: alice}
        for account in accounts.values():
            with site.client(account) as client:
                client.create_topic("in")
                client.create_topic("out")
            with Admin(**site.connection(account=account).sdk(), admin_url=site.web.url) as admin:
                import_module(admin, guests.copy(), "copy")
        yield {realm: Place(site, issuer, realm, site.web.as_user(each)) for realm, each in accounts.items()}


CASES = [(name, realm) for name, way in ENDINGS.items() for realm in ["", NAMESPACE][: 1 + way.in_tenants]]


@pytest.mark.parametrize(("ending", "realm"), CASES)
def test_ended_credential_ends_all_that_was_made_with_it(places, ending, realm):
    way = ENDINGS[ending]
    with ExitStack() as stack:
        place = replace(places[realm], stack=stack)
        holder, bystander = way.credential(place), way.credential(place)
        made = dict(table.descendants(place, holder, holder.kind))
        checks = {
            f"{name}: {use.__name__}": works
            for name, each in made.items()
            for use in USES
            for works in use(place, each)
        }
        spared = [
            works
            for each in (bystander, *table.delegation_token(place, bystander))
            for works in table.kafka_login(place, each)
        ]
        assert [name for name, works in checks.items() if not works()] == []

        staying = {
            name: checks.pop(name) for name in list(checks) if table.survives(name.split(": ")[0], way)
        }

        way.end(place, holder.facts)

        # The Admin API reloads its TLS files by itself, so it may get a CRL after the Kafka listener.
        awaited = "_session" if ending.startswith("crl") else "kafka_session"
        sessions = [works for name, works in checks.items() if name.endswith(awaited)]
        place.site.broker.until(lambda: not any(works() for works in sessions))
        assert [name for name, works in checks.items() if works()] == []
        listed = {token["id"]: token for token in done(place.admin, "GET", "/v1/tokens?limit=1000")["items"]}
        for name, each in made.items():
            if token := listed.get(each.facts.get("id")):
                ended = token["state"] == "revoked" or bool(token["refused"])
                assert ended != table.survives(name, way), name
        assert [name for name, works in staying.items() if not works()] == []
        assert all(works() for works in spared)


@pytest.mark.parametrize("fault", ["expired", "missing", "damaged"])
def test_crl_that_cannot_be_used_ends_no_token(places, fault):
    place = places[""]
    site, path = place.site, place.site.directory / "crl.pem"
    token = next(table.api_token(place, table.certificate(place)))
    line = "has expired: " if fault == "expired" else "the previous version stays in use"
    before = site.broker.logged().count(line)
    if fault == "expired":
        site.publish_crl(seconds=2)
    elif fault == "missing":
        path.unlink()
    else:
        put(path, path.read_text()[:100])
    site.broker.until(lambda: site.broker.logged().count(line) > before)
    works = token.web.get("/v1/whoami").status == 200
    with site.expect_recheck("crl_path changed"):
        site.publish_crl()
    assert works and token.web.get("/v1/whoami").status == 200
