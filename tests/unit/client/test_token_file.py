"""How a token file is named and read."""

from __future__ import annotations

import time

import pytest

from rivven_client import ProfileError, settings_for
from rivven_client.bearer_tokens import jwt_of
from rivven_client.credentials import profile_for
from rivven_client.failures import ClientFailed
from rivven_client.profile import TOKEN_URL, Profile, read_properties
from rivven_connect.child_handle import plain_profile
from tests.shipped.issuer import SigningKey, claims
from tests.shipped.service_accounts import CLUSTER, project

BEARER = "security.protocol=SASL_SSL\nsasl.mechanism=OAUTHBEARER\n"
JAAS = "sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required"


def jwt(**members):
    return SigningKey().token(claims(CLUSTER, **members))


def profile_of(tmp_path, text):
    (tmp_path / "client.properties").write_text(text)
    return read_properties(tmp_path / "client.properties")


@pytest.mark.parametrize(
    "lines",
    [
        f"{TOKEN_URL}=file:///run/a%20b/token\nsasl.oauthbearer.method=oidc",
        f"{TOKEN_URL}=file:/run/a%20b/token\n{JAAS};",
        f'{JAAS} oauth.access.token.location="/run/a b/token";',
    ],
)
def test_token_file_is_configured_with_java_and_strimzi_spellings(tmp_path, lines):
    found = profile_of(tmp_path, BEARER + lines)
    assert found.token_file == "/run/a b/token"
    assert found.settings.keys() == {"security.protocol", "sasl.mechanism"}
    assert Profile(**plain_profile(found)) == found


def test_invalid_token_file_settings_are_refused(tmp_path):
    with pytest.raises(ProfileError, match="must be SASL_SSL"):
        profile_of(tmp_path, f"{BEARER.replace('SSL', 'PLAINTEXT')}{TOKEN_URL}=file:///token")
    with pytest.raises(ProfileError, match="file:///PATH"):
        profile_of(tmp_path, f"{BEARER}{TOKEN_URL}=file://run/token")
    login = {"servers": "localhost:1", "token_file": "token"}
    with pytest.raises(ProfileError, match="must be encrypted"):
        profile_for(login | {"tls": False})
    with pytest.raises(ProfileError, match="two ways"):
        profile_for(login | {"token": "rvn_x"})
    with pytest.raises(ProfileError, match="own settings"):
        settings_for("aiokafka", profile_for(login))


def test_unusable_token_file_stops_a_new_client_but_not_a_running_one(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    file, first, second = tmp_path / "pod/token", jwt(), jwt()
    env = {"XDG_CONFIG_HOME": str(tmp_path), "RIVVEN_SERVERS": "localhost:1", "RIVVEN_TOKEN_FILE": str(file)}
    profile = profile_for({"namespace": "acme/dev"}, env)
    with pytest.raises(ClientFailed, match="No such file"):
        profile.librdkafka()
    project(file, first)
    callback = settings_for("confluent", profile)["oauth_cb"]
    for text, reason in (
        ("", "no JWT"),
        ("a.b.c", "no JWT"),
        (jwt(exp=None), "no JWT"),
        (jwt(exp=1), "expired"),
    ):
        project(file, text)
        with pytest.raises(ClientFailed, match=reason):
            profile.librdkafka()
        now = time.time()
        token, ends, _, extensions = callback("")
        assert (token, ends > now, extensions) == (first, True, {"namespace": "acme/dev"})
    project(file, second + "\n")
    assert callback("")[0] == jwt_of(profile, 1) == second
