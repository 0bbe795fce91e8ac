"""The HTML page of `rivven audit report`: where it comes from, and how its unused rows stand out."""

import getpass
import json
import re
from html import unescape
from uuid import UUID

import pytest

from rivven.audit.chain import Chain, Head
from rivven.audit.events import AuditEvent
from rivven_cli.audit.report import html_lines, report_of_files
from rivven_client.audit.report import NEEDS

MARKUP = '</title></td><script>alert("&")</script>'


def report_of(log):
    line = Chain(Head()).append(AuditEvent("lifecycle", "start"), 1_770_000_000_000).data
    return report_of_files({str(log): [line]}, {str(log): {"findings": [], "key": "pem"}}, "", "")


@pytest.fixture
def report(tmp_path):
    return report_of(tmp_path / "audit" / "audit.log")


def judged(kind, name, state):
    times = {"last_used": None, "unused_since": None}
    return {
        "kind": kind,
        "namespace": "",
        "holder": "user:ann",
        "name": name,
        "state": state,
        "note": "",
    } | times


def sections(report):
    """Returns the page's table rows by heading. A header cell in a table's body has asterisks around it."""
    found = {}
    for heading, body in re.findall(
        r"<h[12]>(.*?)</h[12]>(.*?)(?=<h2>|</body>)", "".join(html_lines(report))
    ):
        rows = re.findall("<tr>(.*?)</tr>", re.sub("<thead>.*?</thead>", "", body))
        cells = (re.findall("<(t[dh])>(.*?)</t[dh]>", row) for row in rows)
        found[heading] = [
            [unescape(text if tag == "td" else f"*{text}*") for tag, text in row] for row in cells
        ]
    return found


def summary(report):
    return dict(sections(report)["Who uses what"])


def test_page_of_files_names_the_cluster_of_their_data_directory_and_the_local_author(tmp_path):
    identity = {"format": 1, "cluster_id": "the-cluster", "node_id": 1, "directory_id": str(UUID(int=1))}
    (tmp_path / "identity.json").write_text(json.dumps(identity))
    report = report_of(tmp_path / "audit" / "audit.log")
    shown = summary(report)
    assert shown["Cluster"] == "the-cluster"
    assert shown["Period"] == f"{report['since']} to {report['until']}"
    assert shown["Author"].startswith(f"{getpass.getuser()} on ")
    assert "not checked by a broker" in shown["Author"]


@pytest.mark.parametrize("identity", [None, "damaged"])
def test_page_of_files_outside_a_readable_data_directory_says_that_the_cluster_is_unknown(tmp_path, identity):
    if identity:
        (tmp_path / "identity.json").write_text(identity)
    assert summary(report_of(tmp_path / "audit" / "audit.log"))["Cluster"].startswith("unknown")


def test_page_of_a_tenant_names_the_cluster_by_its_address(report):
    shown = summary(report | {"tenant": "acme", "source": "https://broker.example:9443"})
    assert (shown["Cluster"], shown["Tenant"]) == ("at https://broker.example:9443", "acme")


def test_page_that_judges_no_grants_does_not_claim_that_none_is_unused(report):
    assert [heading for heading in sections(report) if "Unused" in heading] == ["Unused: not judged"]


def test_page_from_a_broker_that_does_not_say_what_is_needed_explains_why_nothing_is_unused(report):
    held = {"grants": [judged("acl", "idle", "cannot tell")], "tokens": [], "users": []}
    older = report | held | {"left_out": [{"name": NEEDS, "reason": "the node is older"}]}
    assert list(sections(older))[1] == "Unused: not judged"
    assert "the node is older" in "".join(html_lines(older)).partition("<h2>Trails")[0]
    assert list(sections(older | {"left_out": []}))[1] == "Unused: 0"


def test_page_begins_with_all_unused_rows_and_marks_only_those(report):
    grants = [judged("acl", state[0], state) for state in ("used", "needed", "cannot tell")]
    grants.append(judged("role", "idle", "unused"))
    found = sections(report | {"grants": grants, "tokens": [judged("token", "spare", "unused")]})
    assert list(found)[1] == "Unused: 2"
    assert [row[:3] for row in found["Unused: 2"][:4]] == [
        ["unused", "1", "1"],
        ["cannot tell", "1", "0"],
        ["needed", "1", "0"],
        ["used", "1", "0"],
    ]
    assert found["Unused: 2"][4:] == [
        ["role", "user:ann", "idle", "*unused*"],
        ["token", "user:ann", "spare", "*unused*"],
    ]
    assert [row[-1] for row in found["Grants"]] == ["*unused*", "cannot tell", "needed", "used"]


@pytest.mark.parametrize("field", ["cluster_id", "author", "source", "tenant"])
def test_page_shows_markup_in_its_origin_as_text(report, field):
    changed = report | {field: MARKUP}
    assert "<script" not in "".join(html_lines(changed))
    assert any(MARKUP in value for value in summary(changed).values())
