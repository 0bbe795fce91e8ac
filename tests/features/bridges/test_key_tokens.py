"""A key gets the same token at both ends of a bridge, or the promotion is refused."""

from __future__ import annotations

import json
from contextlib import closing, contextmanager

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

from rivven.api.configs import BRIDGE_RESOURCE, ConfigResource
from rivven.errors import ErrorCode
from rivven.features.bridges.serving.key_tokens import KEY_TOKENS_KEY, MASK_SECRET_KEY
from rivven.protocol.api import ApiKey
from rivven.protocol.messages.configs import DescribeConfigsRequest
from rivven_cli.exits import Exit
from rivven_client.failures import ClientFailed
from tests.conformance.client import Client
from tests.features.bridges.consents import login
from tests.features.bridges.sites import PATIENT, SECONDS, Site, told_to_bridge
from tests.features.bridges.target_rules import ORDER, mask, put_rules
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account
from tests.shipped.tenants import api_of, make_tenant

pytestmark = pytest.mark.slow

OTHER_TOKENS = "topics whose keys get other tokens here"
TAKES_SECRET = "takes the source's secret mask-token"


@contextmanager
def new_site(directory, **options):
    with ShippedBroker(directory, **options).patch(PATIENT).unharmed() as broker:
        yield Site(broker)


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with new_site(tmp_path_factory.mktemp("source"), protocols=("sasl_ssl", "sasl_plaintext")) as site:
        with_tokens(site, "customers")
        site.create("plain")
        yield site


@pytest.fixture
def target(tmp_path):
    with new_site(tmp_path / "target") as site:
        yield site


def with_tokens(site, topic):
    site.create(topic, cleanup_policy="compact")
    put_rules(site, mask(topic))
    write(site, topic, "ada")


def write(site, topic, key):
    producer, errors = Producer(site.settings()), []
    producer.produce(topic, ORDER, key, on_delivery=lambda error, _: errors.append(error))
    assert not producer.flush(SECONDS) and errors == [None]


def stored_keys(site, topic, count):
    with closing(Consumer(site.settings(group_id="reader", enable_auto_commit=False))) as consumer:
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        return [each.key() for each in consumer.consume(count, SECONDS)]


def consent(source, name, topic, *flags):
    """Returns the properties file of a new consent."""
    made = json.loads(source.rivven("bridge", "allow", name, "--topics", topic, *flags, "-o", "json"))
    connection = source.served.connection("sasl_ssl", login(made)).with_mechanism("SCRAM-SHA-256")
    return connection.librdkafka_file(source.node.directory / f"{name}.properties")


def create(target, name, file, topic, *flags):
    return target.rivven("bridge", "create", name, "--from", file, "--topics", topic, *flags)


def secret_of(site):
    file = site.node.data / "mask-token.key"
    return file.read_bytes() if file.exists() else None


def token_losses(status):
    return [each["name"] for each in status["losses"] if OTHER_TOKENS in each["reason"]]


def error_of_secret(connection):
    resource = DescribeConfigsRequest.DescribeConfigsResource(
        resource_type=ConfigResource.TOPIC,
        resource_name=BRIDGE_RESOURCE,
        configuration_keys=[MASK_SECRET_KEY],
    )
    with Client(connection) as client:
        request = DescribeConfigsRequest(resources=[resource])
        [answer] = client.call(ApiKey.DESCRIBE_CONFIGS, 4, request).results
    assert bool(answer.configs) != bool(answer.error_code)
    return answer.error_code


def test_promotion_is_refused_until_the_secret_is_shared_and_the_way_back_needs_no_option(source, target):
    said = create(target, "b", consent(source, "unmasking", "customers", "--unmask", "*"), "customers")
    assert OTHER_TOKENS in said and "--share-mask-secret" in said
    assert token_losses(target.status("b")) == ["customers"]
    target.caught_up("b")
    assert OTHER_TOKENS in target.rivven("bridge", "promote", "b", code=Exit.REFUSED)
    assert target.status("b")["state"] == "following" and secret_of(target) is None

    sharing = consent(source, "sharing", "customers", "--share-mask-secret")
    assert TAKES_SECRET in target.rivven("bridge", "alter", "b", "--from", sharing)
    assert OTHER_TOKENS not in target.rivven("bridge", "promote", "b")
    target.node.restart()
    write(target, "customers", "ada")
    first, second = stored_keys(target, "customers", 2)
    assert first == second != b"ada"

    given, *_ = trail.wait_for(source.node, lambda e: e.get("details", {}).get("share_mask_secret") is True)
    [sent] = trail.wait_for(source.node, lambda e: e["action"] == "share-secret")
    assert given["resource"] == sent["resource"] == "bridge-consent:sharing"
    trail.wait_for(target.node, lambda e: e["action"] == "take-secret" and e["resource"] == "bridge:b")
    for site in source, target:
        assert secret_of(source).hex() not in site.node.logged() + json.dumps(trail.events(site.node))

    target.create("later")
    put_rules(target, mask("later") | {"topics": ["customers", "later"]})
    assert "token" not in create(source, "back", consent(target, "back", "later"), "later")
    assert not token_losses(source.caught_up("back"))


def test_target_keeps_a_secret_of_its_own_and_a_forced_promotion_lists_the_topics(source, target):
    with_tokens(target, "own")
    before = secret_of(target)
    said = create(target, "b", consent(source, "futile", "customers", "--share-mask-secret"), "customers")
    assert OTHER_TOKENS in said and TAKES_SECRET not in said
    target.caught_up("b")
    target.rivven("bridge", "promote", "b", code=Exit.REFUSED)
    assert OTHER_TOKENS in target.rivven("bridge", "promote", "b", "--force")
    assert token_losses(target.status("b")) == ["customers"]
    assert secret_of(target) == before != secret_of(source)


def test_secret_stays_at_the_source_in_a_dry_run_without_tokens_and_for_a_tenants_mirrors(source, target):
    file = consent(source, "all", "*", "--share-mask-secret")
    assert TAKES_SECRET in create(target, "trial", file, "customers", "--dry-run")
    assert "token" not in create(target, "plain", file, "plain")
    make_tenant(target.node, "acme")
    assert OTHER_TOKENS in create(target, "acme", file, "customers", "--into", "acme/prod")
    assert not token_losses(target.caught_up("plain"))
    assert token_losses(target.caught_up("acme")) == ["customers"]
    assert secret_of(target) is None
    assert not [
        e for e in trail.events(source.node) if e["action"] == "share-secret" and "all" in e["resource"]
    ]


def test_secret_goes_only_over_tls_to_a_consent_that_shares_it(source):
    assert error_of_secret(source.allow("no", ["*"], unmask=["*"])) == ErrorCode.POLICY_VIOLATION
    sharing = source.allow("yes", ["plain"], share_mask_secret=True)
    assert told_to_bridge(sharing, MASK_SECRET_KEY) == secret_of(source).hex()
    assert json.loads(told_to_bridge(sharing, KEY_TOKENS_KEY))["topics"] == []
    clear = source.served.connection("sasl_plaintext", sharing.account).with_mechanism("SCRAM-SHA-256")
    assert error_of_secret(clear) == ErrorCode.POLICY_VIOLATION


def test_secret_is_shared_only_by_a_user_of_the_root_who_may_unmask_everything(source):
    tenant = Site(source.served, make_tenant(source.node, "shop").account())
    with pytest.raises(ClientFailed, match="no tenant can share it"):
        tenant.allow("theirs", ["*"], share_mask_secret=True)
    assert json.loads(told_to_bridge(tenant.allow("theirs", ["*"]), KEY_TOKENS_KEY))["topics"] == []

    olga = Site(source.served, Account("olga", "A-long-passw0rd-for-her"))
    api_of(source.node).post("/v1/users", {"name": "olga", "password": olga.account.password})
    source.rivven("role", "create", "operating", "--permission", "cluster:alter", "--grant", "user:olga")
    with pytest.raises(ClientFailed):
        olga.allow("hers", ["*"], share_mask_secret=True)
    source.rivven("role", "create", "seeing", "--permission", "rule:*:unmask", "--grant", "user:olga")
    sharing = olga.allow("hers", ["*"], share_mask_secret=True)
    assert error_of_secret(sharing) == ErrorCode.NONE
    source.rivven("role", "delete", "seeing", "--yes")
    assert error_of_secret(sharing) == ErrorCode.POLICY_VIOLATION
