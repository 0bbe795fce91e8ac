"""A source's process connects as its runner does."""

import json

from rivven_client.profile import Profile
from rivven_connect.child_handle import plain_profile


def test_child_gets_the_profile_with_its_admin_api():
    profile = Profile(
        "shop",
        {"bootstrap.servers": "broker.example.com:9093"},
        admin_url="https://broker.example.com:9094",
        admin_token="token",
        admin_ca="admin-ca.crt",
        realm="acme/prod",
        token_file="token.jwt",
    )
    assert Profile(**json.loads(json.dumps(plain_profile(profile)))) == profile
