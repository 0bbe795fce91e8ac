"""Pods log in with their service accounts, against a script of Kubernetes' API server."""

from __future__ import annotations

import os
import time
from contextlib import closing

import pytest

from rivven_cli.exits import Exit
from rivven_client import TLS, sync
from tests.conformance.bearer import LISTENER, login, refusal, works
from tests.shipped.broker import ShippedBroker
from tests.shipped.command import RIVVEN, execute
from tests.shipped.service_accounts import CLUSTER, ScriptedCluster, project
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

ORDERS = "system:serviceaccount:shop:orders"


@pytest.fixture(scope="module")
def cluster(pki, tmp_path_factory):
    with ScriptedCluster(pki, tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def broker(cluster, tmp_path_factory):
    extra = {"listeners": [dict(LISTENER)], "auth": {"oidc": {"kubernetes": cluster.section()}}}
    settings = {"connection.failed.authentication.delay.ms": 0}
    with ShippedBroker(tmp_path_factory.mktemp("broker"), settings=settings, extra=extra) as broker:
        yield broker
        assert cluster.own not in broker.logged()


@pytest.fixture
def place(broker):
    own = broker.connection()
    return {"servers": own.bootstrap, "tls": TLS(ca=own.ca), "admin_url": broker.admin_url()}


@pytest.fixture
def rivven(broker, tmp_path):
    """Runs a command as the administrator, or with `pod` under that profile."""
    file = broker.connection().librdkafka_file(tmp_path / "admin.conf")

    def run(line, *, pod=False, code=0):
        options = (
            ["--profile=pod"] if pod else [f"--command-config={file}", f"--admin-url={broker.admin_url()}"]
        )
        done = execute([RIVVEN, *options, *line.split()], env=os.environ | {"XDG_CONFIG_HOME": str(tmp_path)})
        assert done.returncode == code, done.stderr
        return done.stdout + done.stderr if code else done.stdout

    return run


def test_service_account_login_checks_the_token_audience_and_subject(broker, cluster):
    assert "names no accepted audience" in refusal(broker, cluster.account("shop", "orders", aud=[CLUSTER]))
    assert "does not begin with system:serviceaccount:" in refusal(
        broker, cluster.account("a", "b", sub="kc-ann")
    )


def test_pods_log_in_with_old_and_new_tokens_once_the_brokers_token_has_a_new_issuer(pki, tmp_path):
    renamed = "https://renamed.example.com"
    settings = {"connection.failed.authentication.delay.ms": 0}
    with ScriptedCluster(pki, tmp_path) as cluster:
        old, new = cluster.account("shop", "orders"), cluster.account("shop", "orders", iss=renamed)
        extra = {"listeners": [dict(LISTENER)], "auth": {"oidc": {"kubernetes": cluster.section()}}}
        with (
            ShippedBroker(tmp_path / "broker", settings=settings, extra=extra) as broker,
            closing(login(broker, old)) as earlier,
        ):
            assert "is not a trusted issuer" in refusal(broker, new)
            cluster.rotate(renamed)
            until(lambda: f"keys of {renamed} fetched" in broker.logged(), why=broker.logged)
            for token in (new, old):
                with closing(login(broker, token)) as connection:
                    assert works(connection)
            assert works(earlier)
            broker.restart()
            until(lambda: broker.logged().count(f"keys of {CLUSTER} fetched") > 1, why=broker.logged)
            with closing(login(broker, old)) as connection:
                assert works(connection)


def test_cli_works_with_service_account_names_that_contain_colons(broker, cluster, rivven, tmp_path):
    own, file = broker.connection(), project(tmp_path / "pod/token", "replaced before its first use")
    rivven(f"profile create pod --bootstrap-server {own.bootstrap} --ca {own.ca} --token-file {file}")
    project(file, cluster.account("shop", "orders"))
    rivven("topic create orders")
    rivven(f"acl create --principal user:{ORDERS} --resource topic:orders --action produce --allow")
    rivven("role grant consumer group:system:serviceaccounts:shop")
    rivven("produce orders first", pod=True)
    assert rivven("consume orders --from-beginning --exit-at-end", pod=True) == "first\n"
    assert ORDERS in rivven("authz describe", pod=True)


def test_refused_service_account_token_file_is_named_in_the_error_hint(broker, cluster, rivven, tmp_path):
    own, file = broker.connection(), project(tmp_path / "pod/token", cluster.account("a", "b", aud=[CLUSTER]))
    rivven(f"profile create pod --bootstrap-server {own.bootstrap} --ca {own.ca} --token-file {file}")
    for command in ("topic list", "authz describe", "doctor"):
        said = rivven(f"--admin-url={broker.admin_url()} {command}", pod=True, code=Exit.AUTHENTICATION)
        assert f"check the JWT in {file}" in " ".join(said.split()) and "check user name" not in said


@pytest.mark.nightly
def test_the_benchmarks_log_in_with_a_token_file(broker, cluster, rivven, tmp_path):
    own, file = broker.connection(), project(tmp_path / "pod/token", cluster.account("load", "bench"))
    rivven(f"profile create pod --bootstrap-server {own.bootstrap} --ca {own.ca} --token-file {file}")
    rivven("role grant admin group:system:serviceaccounts:load")
    for words in ("produce --seconds 1", "fetch --records 20000"):
        assert "records" in rivven(f"bench {words}", pod=True)


@pytest.mark.nightly
def test_producer_keeps_working_after_its_service_account_token_expires(cluster, place, rivven, tmp_path):
    rivven("topic create events")
    web = "group:system:serviceaccounts:web"
    rivven(f"acl create --principal {web} --resource topic:events --action produce --allow")
    ends = int(time.time()) + 30  # With less, librdkafka would log in twice within a second.
    file = project(tmp_path / "pod/token", cluster.account("web", "front", exp=ends))
    with sync.Producer(token_file=file, **place) as producer:
        project(file, cluster.account("web", "front"))
        until(lambda: producer.send("events", b"x") and time.time() > ends + 1)
        producer.send("events", b"x")
