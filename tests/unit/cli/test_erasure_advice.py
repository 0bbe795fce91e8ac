"""What the commands for erasures tell the operator to do next."""

import pytest

from rivven_cli.erasure_certificates import describe_keks_left
from rivven_cli.exits import from_client_failure, timeout_hint
from rivven_client.failures import ClientFailed, FailureKind


@pytest.mark.parametrize(
    ("kind", "hint"), [(FailureKind.TIMEOUT, "it goes on"), (FailureKind.DENIED, FailureKind.DENIED.value)]
)
def test_only_a_timeout_gets_the_hint_that_the_work_goes_on(kind, hint):
    with pytest.raises(ClientFailed) as raised, timeout_hint("it goes on"):
        raise ClientFailed("a reason", kind)
    assert from_client_failure(raised.value).hint == hint


def test_keks_of_former_nodes_are_named_as_left_to_destroy():
    assert describe_keks_left({"remote": None}) == ([], {})
    [line], facts = describe_keks_left({"remote": {"other_keks": ["k1-old"]}})
    assert "destroy k1-old yourself" in line and facts == {"other_keks": ["k1-old"]}
