"""Dead letters and redrives during an erasure order's wait, on an encrypted broker and a masked queue."""

import json

import pytest

from rivven_client.jobs.redrive import Redrive
from tests.conformance.client import Client
from tests.conformance.sharing import TAKES_LETTERS
from tests.features.data_rules.masks import CARD, mask
from tests.features.dead_letters import queues
from tests.shipped.broker import ShippedBroker
from tests.shipped.erasures import CANARY, ERASABLE, let_erase, order_erasure, searched, wait_for_order
from tests.shipped.on_disk import holding
from tests.shipped.tenants import admin_of, api_of

pytestmark = pytest.mark.nightly

HERS, HIS = (json.dumps({"who": who, "card": CARD}).encode() for who in (CANARY.decode(), "bob"))
ENCRYPTED = {"encryption_enabled": "true"}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    made = ShippedBroker(
        tmp_path_factory.mktemp("guarded"),
        settings={"erasure.wait.ms": 8_000},
        extra={"storage": {"encryption": {"enabled": True}}},
    )
    with made.unharmed():
        let_erase(api_of(made), made.admin.user)
        yield made


@pytest.mark.parametrize("outcome", ["complete", "cancelled"])
@pytest.mark.parametrize("guard", ["encrypted", "masked"])
def test_listed_job_of_a_guarded_queue_is_not_copied_and_returns_only_if_cancelled(broker, guard, outcome):
    with Client(broker.connection()) as client, admin_of(broker) as admin:
        name = queues.queue(client, HERS, HIS, target=TAKES_LETTERS | ENCRYPTED, **ERASABLE, **ENCRYPTED)

        def redrive():
            return [each.result for each in Redrive(admin.connection, name, name, f"dlq.{name}").run()]

        if guard == "masked":
            admin.add_data_rules([mask(name, name=name)])
            admin.create_role(name, {f"rule:{name}": ["unmask"]})
            admin.grant(name, f"user:{broker.admin.user}")
        order = order_erasure(admin.api, searched(client, name))
        admin.alter_topic(name, {"erasure.enable": "false"})  # This holds the order.

        listed, other = queues.copies(queues.reject_all(client, name))
        assert listed in ("erasure", "masked")
        assert other == ("masked" if guard == "masked" else HIS)
        assert redrive() == ["listed", "sent"]
        assert client.values(name) == [HERS, HIS, HIS]
        assert not holding(broker.data, CANARY)

        if outcome == "cancelled":
            admin.cancel_erasure(order)
            assert (redrive(), redrive()) == (["sent"], [])
            assert client.values(name) == [HERS, HIS, HIS, HERS]
        else:
            admin.alter_topic(name, {"erasure.enable": "true"})
            wait_for_order(admin.api, order)
            assert (redrive(), redrive()) == (["erased"], [])
            assert client.values(name) == [HIS, HIS]
        assert CANARY.decode() not in repr(queues.letters(client, name))
