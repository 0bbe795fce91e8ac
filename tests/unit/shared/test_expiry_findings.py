"""What the list of expiries means for a cluster's health."""

import pytest

from rivven_shared.expiry_findings import judge_expiries
from rivven_shared.findings import is_healthy

OF_0_7_0 = {
    "kind": "certificate",
    "name": "server.tls.cert_path",
    "subject": "CN=a",
    "tenant": None,
    "ends_at_ms": 0,
    "state": "ok",
    "effect": "clients refuse it",
    "node_ids": [2, 3],
}


def judged(*changes, unknown=()):
    return list(judge_expiries({"items": [OF_0_7_0 | each for each in changes], "unknown": unknown}))


@pytest.mark.parametrize(
    ("change", "code"),
    [
        ({}, "NEXT_EXPIRY"),
        ({"state": "due"}, "EXPIRY_DUE"),
        ({"state": "ended"}, "CERTIFICATE_UNUSABLE"),
        ({"unusable": "not_valid_yet"}, "CERTIFICATE_UNUSABLE"),
        ({"state": "due", "unusable": "wrong_name", "missing_hosts": ["b"]}, "CERTIFICATE_UNUSABLE"),
        ({"kind": "authority", "state": "ended"}, "EXPIRY_DUE"),
        ({"kind": "authority", "state": "ended", "unusable": "expired"}, "CERTIFICATE_UNUSABLE"),
        ({"name": "sources.tls.cert_path", "state": "ended"}, "EXPIRY_DUE"),
        ({"kind": "tenant_certificate", "state": "ended"}, "EXPIRY_DUE"),
        ({"kind": "of a newer broker", "state": "due"}, "EXPIRY_DUE"),
    ],
)
def test_only_a_nodes_own_unusable_certificate_is_an_error(change, code):
    [finding] = judged(change)
    assert (finding.code, finding.nodes) == (code, (2, 3))
    assert is_healthy([finding]) is (code != "CERTIFICATE_UNUSABLE")


def test_many_tokens_hide_no_certificate():
    found = judged(*[{"kind": "api_token", "name": "tokens", "state": "due"}] * 200, {"state": "due"})
    assert len(found) == 22
    assert "180 more" in found[20].text and "server.tls.cert_path" in found[21].subject


def test_node_that_cannot_be_asked_for_its_expired_certificate_has_an_unusable_one():
    of_0_7_0 = "it does not answer: node 2: the peer's certificate, or its authority, has expired: renew it"
    found = judged(unknown=[{"node_id": 2, "reason": of_0_7_0}, {"node_id": 3, "reason": "it is down"}])
    assert [(each.code, each.nodes) for each in found] == [
        ("CERTIFICATE_UNUSABLE", (2,)),
        ("EXPIRY_UNKNOWN", (3,)),
    ]


def test_absent_node_is_not_told_to_repair_a_file():
    absent, unreadable = judged(
        unknown=[
            {"node_id": 2, "reason": "it does not answer: node 2 is down"},
            {"node_id": 3, "reason": "client_metrics.ca_path: no certificate"},
        ]
    )
    assert absent.remedy.startswith("start the node")
    assert unreadable.remedy.startswith("repair the file")
