"""Sessions with AWS: where credentials, role and region come from, over a scripted KMS and token service."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import timedelta
from pathlib import Path

import pytest

from rivven.config.storage import KmsConfig
from rivven.testing.canary import leaks
from rivven_client.payloads import Payloads
from rivven_keys.kms import KmsProvider
from rivven_keys.kms_session import region_of
from rivven_keys.provider import KeyRefused, ProviderUnavailable
from tests.conformance.key_providers import CONTEXT, PLAIN
from tests.shipped.kms import ACCESS_KEY, REGION, ScriptedKms, environment
from tests.shipped.scripted import Request
from tests.unit.keys.scripted_aws import ROLE, ROLE_SECRET, ScriptedAws

pytestmark = [pytest.mark.medium, pytest.mark.usefixtures("quick_sdk")]

EXTERNAL_ID = "external-id-of-a-test"


@pytest.fixture
def aws(monkeypatch: pytest.MonkeyPatch) -> Iterator[ScriptedAws]:
    for name, value in environment().items():
        monkeypatch.setenv(name, value)
    for name in ("AWS_REGION", "AWS_DEFAULT_REGION", "AWS_PROFILE", "AWS_SESSION_TOKEN"):
        monkeypatch.delenv(name, raising=False)
    with ScriptedAws() as server:
        monkeypatch.setenv("AWS_ENDPOINT_URL_STS", server.url)
        yield server


Connect = Callable[..., KmsProvider]


@pytest.fixture
def connect(aws: ScriptedAws) -> Iterator[Connect]:
    made: list[KmsProvider] = []

    def connect(**fields: object) -> KmsProvider:
        known = {"key_id": ScriptedKms.ALIAS, "region": REGION, "endpoint_url": aws.url}
        made.append(KmsProvider(KmsConfig.model_validate(known | fields)))
        return made[-1]

    yield connect
    for provider in made:
        provider.close()


def signed_with(request: Request) -> tuple[str, str]:
    """Access key and region of a request's signature."""
    scope = request.headers["Authorization"].partition("Credential=")[2].partition(",")[0].split("/")
    return scope[0], scope[2]


def test_aws_kms_uses_the_sdk_credential_chain_by_default(aws: ScriptedAws, connect: Connect) -> None:
    connect().current_id("")
    assert signed_with(aws.requests[0]) == (ACCESS_KEY[0], REGION)


def test_configured_aws_credentials_take_precedence(
    aws: ScriptedAws, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OUR_ID", "AKIDCONFIGURED")
    monkeypatch.setenv("OUR_SECRET", "secret")
    connect(access_key_id="env:OUR_ID", secret_access_key="env:OUR_SECRET").current_id("")
    assert signed_with(aws.requests[0])[0] == "AKIDCONFIGURED"


def test_aws_sdk_profile_can_supply_the_default_credentials(
    aws: ScriptedAws, connect: Connect, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.delenv(name)
    credentials = tmp_path / "credentials"
    credentials.write_text("[broker]\naws_access_key_id = AKIDPROFILE\naws_secret_access_key = secret\n")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(credentials))
    monkeypatch.setenv("AWS_PROFILE", "broker")
    connect().current_id("")
    assert signed_with(aws.requests[0])[0] == "AKIDPROFILE"


def test_missing_aws_credentials_count_as_an_outage_until_they_appear(
    aws: ScriptedAws, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.delenv(name)
    provider = connect()
    with pytest.raises(ProviderUnavailable, match="no credentials were found"):
        provider.current_id("")
    with pytest.raises(ProviderUnavailable, match="no credentials with which to assume the role"):
        connect(role_arn=ROLE).current_id("")
    assert not aws.requests
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, environment()[name])
    assert provider.current_id("") == aws.aliases[ScriptedKms.ALIAS]


def test_renewed_aws_credential_files_are_read_again(aws, connect, monkeypatch, tmp_path):
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    shared, own = tmp_path / "credentials", tmp_path / "id"
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(shared))
    providers = connect(), connect(access_key_id=f"file:{own}", secret_access_key=f"file:{own}")
    for user in ("OLD", "NEW"):
        shared.write_text(f"[default]\naws_access_key_id = {user}\naws_secret_access_key = secret\n")
        own.write_text(user)
        for provider in providers:
            provider.current_id("")
    own.unlink()
    providers[1].current_id("")
    assert [signed_with(request)[0] for request in aws.requests] == ["OLD", "OLD", "NEW", "NEW", "NEW"]


def test_producer_with_encrypt_only_aws_kms_permission_can_seal_payloads(aws, connect):
    aws.refuse("Decrypt", "AccessDeniedException")
    with Payloads(connect()) as producer:
        assert producer.seal("orders", b"value")[0] != b"value"
    assert len(aws.asked("Decrypt")) == 1


# -- the role ------------------------------------------------------------------------------------------------


def test_aws_role_is_assumed_with_its_external_id_and_signs_kms_calls(
    aws: ScriptedAws, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("EXTERNAL_ID", EXTERNAL_ID)
    provider = connect(role_arn=ROLE, external_id="env:EXTERNAL_ID")
    assert provider.unwrap(provider.wrap("", PLAIN, CONTEXT), CONTEXT) == PLAIN
    [request] = aws.asked("AssumeRole")
    wanted = {"RoleArn": ROLE, "ExternalId": EXTERNAL_ID, "RoleSessionName": "rivven"}
    assert request.body.items() >= wanted.items()
    assert signed_with(request) == (ACCESS_KEY[0], REGION)
    assert {signed_with(item)[0] for item in aws.asked("crypt")} == {"ASIAROLE1"}
    assert aws.asked("Encrypt")[0].headers["X-Amz-Security-Token"] == "session-1"


def test_aws_role_is_assumed_again_before_its_credentials_expire(aws: ScriptedAws, connect: Connect) -> None:
    aws.lifetime = timedelta(seconds=30)  # within the SDK's margin: every use asks anew
    provider = connect(role_arn=ROLE)
    provider.current_id("")
    aws.lifetime = timedelta(hours=1)
    provider.current_id("")
    provider.current_id("")
    assert signed_with(aws.asked("DescribeKey")[-1])[0] == f"ASIAROLE{len(aws.asked('AssumeRole'))}"
    assert len(aws.asked("AssumeRole")) == 2


def test_aws_role_that_may_not_be_assumed_is_reported_as_a_refusal(
    aws: ScriptedAws, connect: Connect
) -> None:
    refusal = f"<ErrorResponse><Error><Code>AccessDenied</Code><Message>{ROLE_SECRET}</Message></Error>"
    aws.fault("AssumeRole", 403, (refusal + "</ErrorResponse>").encode())
    with pytest.raises(
        KeyRefused, match=r"AssumeRole with .*AccessDenied: the credentials may not"
    ) as caught:
        connect(role_arn=ROLE).current_id("")
    assert not leaks([ROLE_SECRET], {"error": f"{caught.value!r}"})


def test_unreadable_aws_external_id_is_named_in_the_error(aws: ScriptedAws, connect: Connect) -> None:
    with pytest.raises(KeyRefused, match="external_id: env:NO_SUCH_VARIABLE"):
        connect(role_arn=ROLE, external_id="env:NO_SUCH_VARIABLE").current_id("")
    assert not aws.requests


# -- region and authorities ----------------------------------------------------------------------------------


def test_aws_region_comes_from_the_configuration_the_arn_or_the_environment(
    aws: ScriptedAws, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    arn = aws.aliases[ScriptedKms.ALIAS]
    connect(key_id=arn, region=None).current_id("")
    assert signed_with(aws.requests[-1])[1] == REGION == region_of(arn)
    with pytest.raises(KeyRefused, match=r"no region: set kms.region"):
        connect(region=None).current_id("")
    monkeypatch.setenv("AWS_DEFAULT_REGION", "us-west-2")
    connect(region=None).current_id("")
    assert signed_with(aws.requests[-1])[1] == "us-west-2"


def test_aws_kms_keys_of_another_region_are_requested_in_that_region(
    aws: ScriptedAws, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What was wrapped before a move of the configuration opens where its ARN says."""
    monkeypatch.setenv("AWS_ENDPOINT_URL_KMS", aws.url)
    wrapped = connect(endpoint_url=None).wrap("", PLAIN, CONTEXT)
    assert connect(endpoint_url=None, region="us-west-2").unwrap(wrapped, CONTEXT) == PLAIN
    assert signed_with(aws.requests[-1])[1] == REGION


def test_missing_ca_file_for_aws_kms_is_named_in_the_error(connect: Connect, tmp_path: Path) -> None:
    provider = connect(endpoint_url="https://127.0.0.1:1", ca_path=tmp_path / "no-such-file")
    with pytest.raises(KeyRefused, match="no-such-file"):
        provider.current_id("")
