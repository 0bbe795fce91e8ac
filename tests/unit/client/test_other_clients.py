"""One profile in the words of every client; what they make of it tests/client/test_testing.py tries."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from rivven_client import Profile, ProfileError, settings_for
from rivven_client.profile import read_properties
from tests.shipped.authority import Authority

SCRAM = {
    "bootstrap.servers": "localhost:9092",
    "security.protocol": "sasl_plaintext",
    "sasl.mechanism": "SCRAM-SHA-512",
    "sasl.username": "ann",
    "sasl.password": 'a "b" \\c',
}


def test_profile_is_translated_to_each_python_clients_own_setting_names() -> None:
    assert settings_for("confluent", Profile("p", SCRAM)) == SCRAM
    for client in ("aiokafka", "kafka-python"):
        assert settings_for(client, Profile("p", SCRAM)) == {
            "bootstrap_servers": "localhost:9092",
            "security_protocol": "SASL_PLAINTEXT",
            "sasl_mechanism": "SCRAM-SHA-512",
            "sasl_plain_username": "ann",
            "sasl_plain_password": 'a "b" \\c',
        }


def test_profile_is_translated_to_faststream_broker_arguments(monkeypatch: pytest.MonkeyPatch) -> None:
    given = settings_for("faststream-confluent", Profile("p", SCRAM))
    assert given.pop("bootstrap_servers") == SCRAM["bootstrap.servers"]
    assert given == {"config": {key: SCRAM[key] for key in SCRAM if key != "bootstrap.servers"}}
    monkeypatch.setitem(sys.modules, "faststream", None)
    with pytest.raises(ProfileError, match="faststream: cannot be imported here"):
        settings_for("faststream", Profile("p", SCRAM))


@pytest.mark.medium
def test_faststream_settings_for_aiokafka_carry_the_login_as_a_security_object() -> None:
    security = pytest.importorskip("faststream.security")
    given = settings_for("faststream", Profile("p", SCRAM))
    assert isinstance(given["security"], security.SASLScram512)
    assert (given["security"].username, given["security"].password) == ("ann", SCRAM["sasl.password"])
    assert not given["security"].use_ssl
    with pytest.raises(ProfileError, match="no login by 'GSSAPI'"):
        settings_for("faststream", Profile("p", {**SCRAM, "sasl.mechanism": "GSSAPI"}))


def test_profile_written_as_java_properties_reads_back_the_same(tmp_path: Path) -> None:
    settings = {**SCRAM, "security.protocol": "SASL_SSL", "ssl.ca.location": "/ca.crt"}
    java = settings_for("java", Profile("p", settings))
    path = tmp_path / "client.properties"
    path.write_text("".join(f"{key}={value}\n" for key, value in java.items()))
    assert read_properties(path).settings == settings


def test_profile_translation_reports_settings_that_a_client_cannot_support() -> None:
    with pytest.raises(ProfileError, match="no client 'sarama' is known; the known clients are: "):
        settings_for("sarama", Profile("p", SCRAM))
    with pytest.raises(ProfileError, match="keystore"):
        settings_for("java", Profile("p", {"ssl.certificate.location": "a.crt"}))


def test_profile_translation_passes_a_loaded_truststore_on_or_refuses_it() -> None:
    authority = Authority()
    profile = Profile("java", {"security.protocol": "SSL", "ssl.ca.pem": authority.pem.decode()})
    assert settings_for("aiokafka", profile)["ssl_context"].get_ca_certs(True) == [authority.der]
    assert settings_for("java", profile)["ssl.truststore.certificates"] == authority.pem.decode()
    with pytest.raises(ProfileError, match="profile create --from"):
        settings_for("rivven", profile)
