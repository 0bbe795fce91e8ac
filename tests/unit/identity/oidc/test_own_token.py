"""Where the broker's own token goes, and what it tells the broker about its cluster."""

from __future__ import annotations

from dataclasses import replace

import pytest
from pydantic import ValidationError

from rivven.config.models import Config
from rivven.config.oidc import DISCOVERY_PATH, OidcIssuerConfig
from rivven.core.start_failures import StartFailed
from rivven.features.tenants.routes.idp_issuers import IssuerRequest
from rivven.identity.oidc.oidc_fetch import FetchFailed, KeySource, fetch_keys
from rivven.identity.oidc.oidc_service import load_initial_issuers
from tests.shipped.issuer import answer
from tests.shipped.service_accounts import CLUSTER, ScriptedCluster, project


@pytest.fixture
def cluster(pki, tmp_path):
    with ScriptedCluster(pki, tmp_path) as cluster:
        yield cluster


def source(cluster):
    return KeySource(cluster.url, cluster.url + DISCOVERY_PATH, True, cluster.pki.ca, token_path=cluster.file)


def config(section, **oidc):
    listener = {"name": "main", "bind": "127.0.0.1:0", "protocol": "sasl_ssl", "sasl": ["OAUTHBEARER"]}
    tls = {"cert_path": "tls.crt", "key_path": "tls.key"}
    auth = {"oidc": {"kubernetes": section, **oidc}}
    return Config.model_validate({"listeners": [listener], "server": {"tls": tls}, "auth": auth})


async def test_each_key_fetch_sends_the_brokers_current_service_account_token(cluster):
    for _ in range(2):
        cluster.rotate()
        assert (await fetch_keys(source(cluster))).keys
    assert len(set(cluster.shown)) == 2
    with pytest.raises(FetchFailed, match="answered 401"):
        await fetch_keys(replace(source(cluster), token_path=None))


async def test_brokers_service_account_token_is_not_sent_to_a_jwks_url_from_discovery(cluster, pki, tmp_path):
    (tmp_path / "other").mkdir()
    with ScriptedCluster(pki, tmp_path / "other") as other:
        cluster.discovery = {"jwks_uri": f"{other.url}/keys"}
        with pytest.raises(FetchFailed, match=r"401.*only if jwks_url names it"):
            await fetch_keys(source(cluster))
        cluster.discovery = {"jwks_uri": cluster.url.replace("localhost", "127.0.0.1") + "/keys"}
        with pytest.raises(FetchFailed, match="only if jwks_url names it"):
            await fetch_keys(source(cluster))
        cluster.script = lambda handler: not answer(handler, 307, b"", Location=f"{other.url}/keys")
        with pytest.raises(FetchFailed, match="answered 307"):
            await fetch_keys(source(cluster))
    assert other.shown == [None]
    assert cluster.shown[-1] is None


@pytest.mark.parametrize("text", ["", "first-secret\nsecond-secret", "secret" * 3000], ids=len)
async def test_invalid_token_file_is_neither_sent_nor_shown_in_errors(cluster, text):
    project(cluster.file, text)
    with pytest.raises(FetchFailed, match=r"^token_path: \S+: the file holds no token, or more than one$"):
        await fetch_keys(source(cluster))
    assert not cluster.requests


def test_brokers_service_account_token_is_sent_only_over_https_to_operator_configured_issuers():
    settings = {"issuer": "https://localhost", "audiences": ["rivven"], "token_path": "token"}
    with pytest.raises(ValidationError, match="only over https"):
        OidcIssuerConfig.model_validate(settings | {"jwks_url": "http://localhost/keys"})
    with pytest.raises(ValidationError, match="starts with https://"):
        config({"audiences": ["rivven"], "api_server": "http://localhost"})
    with pytest.raises(ValidationError, match="token_path"):
        IssuerRequest.model_validate(settings)


def test_kubernetes_issuer_name_comes_from_the_service_account_token_but_the_jwks_url_does_not(cluster):
    settings = config(cluster.section())
    issuer = settings.auth.oidc.kubernetes.as_issuer(load_initial_issuers(settings, None).of_kubernetes)
    assert (issuer.issuer, issuer.document_url) == (CLUSTER, f"{cluster.url}/openid/v1/jwks")


def test_wrong_audience_or_unusable_service_account_token_stops_the_start(cluster, tmp_path):
    legacy = project(tmp_path / "legacy/token", cluster.account("a", "b", iss="kubernetes/serviceaccount"))
    for keys, reason in (
        ({"audiences": ["rivven", CLUSTER]}, "is the API server's"),
        ({"token_path": str(tmp_path / "none")}, "is a service account's token mounted"),
        ({"token_path": str(project(tmp_path / "opaque/token", "opaque"))}, "not a signed JWT"),
        ({"token_path": str(legacy)}, "use a projected token"),
    ):
        with pytest.raises(StartFailed, match=reason):
            load_initial_issuers(config(cluster.section(**keys)), None)


def test_only_the_kubernetes_oidc_issuer_may_produce_service_account_principals():
    section, other = {"audiences": ["rivven"]}, {"issuer": "https://localhost", "audiences": ["rivven"]}
    config(section, issuers=[other | {"prefix": "kc-"}])
    for keys, reason in (
        ({}, "needs a prefix"),
        ({"prefix": "system:"}, "can be mistaken"),
        ({"prefix": "kc-", "groups_claim": "groups", "group_prefix": "system:"}, "can be mistaken"),
    ):
        with pytest.raises(ValidationError, match=reason):
            config(section, issuers=[other | keys])
