"""The report of who uses what, over made-up trails. Its period is the seconds 1,000 to 100,000."""

import csv
import io
import json
import tracemalloc
from dataclasses import replace
from datetime import UTC, datetime, timedelta, timezone
from html.parser import HTMLParser

import pytest

from rivven.api.audit_events import CREATE_ACLS
from rivven.audit import trail_read_jobs
from rivven.audit.chain import Chain, Head
from rivven.audit.decision_counts import Decisions
from rivven.audit.events import EVENT_TYPES, AuditEvent, in_realm, timestamp
from rivven.audit.flood_guard import TOGETHER, FloodGuard, TrailBudget
from rivven.audit.verify import LOST_LINES
from rivven.core.permission_actions import Permit
from rivven.http.admin.audit.audit_report import _Given, _grant_info
from rivven.protocol import messages as m
from rivven.rights.acl import describe_rule
from rivven.rights.authorizer import Action
from rivven.rights.roles import member_text
from rivven.types import AclBinding, Operation, PatternType, Permission, Principal, ResourceType
from rivven_cli.audit.report import csv_lines, html_lines, report_of_files, show_report
from rivven_cli.exits import CommandFailed
from rivven_client.audit import usage as audit_uses
from rivven_client.audit.chain import ChainReading, TrailGaps
from rivven_client.audit.report import ReportDraft, month_period, period_of
from rivven_client.failures import WrongArgument
from tests.unit.audit.world import ALICE, ALLOW, WRITE

EPOCH_MS = 1_770_000_000_000


def at(second):
    return timestamp(EPOCH_MS + 1000 * second)


SINCE, UNTIL = at(1_000), at(100_000)


class MadeUp:
    """One node's chain, whose broker starts before the period."""

    def __init__(self, second=0, **start):
        self.lines, self._chain = [], Chain(Head())
        if second is not None:
            self.start(second, **start)

    def add(self, second, *fields, realm="", **named):
        event = in_realm(AuditEvent(*fields, **named), realm)
        self.lines.append(self._chain.append(event, EPOCH_MS + 1000 * second).data)
        return self

    def start(self, second, **details):
        details = {"events": EVENT_TYPES, "after_pause": False} | details
        return self.add(second, "lifecycle", "start", details=_given(details))

    def stop(self, second):
        return self.add(second, "lifecycle", "stop")

    def does(self, second, who, action, resource, result="allowed", *, reason="", realm="", **details):
        details = {"count": 1, "first_use": True, "engine": "acl", "rule": "", "token_id": None} | details
        fields = "authorization", action, resource, result, f"user:{who}", reason
        return self.add(second, *fields, realm=realm, details=_given(details))

    def grants(self, second, binding, result="success"):
        creation = m.CreateAclsRequest.AclCreation(
            resource_type=binding.resource_type,
            resource_name=binding.resource_name,
            resource_pattern_type=binding.pattern_type,
            principal=binding.principal,
            host=binding.host,
            operation=binding.operation,
            permission_type=binding.permission,
        )
        [(resource, details)] = CREATE_ACLS.changes(m.CreateAclsRequest(creations=[creation]), 3)
        self.add(second, "acl_change", "create", resource, "intent", request_id="r", details=details)
        return self.add(second, "acl_change", "create", resource, result, request_id="r")


def _given(details):
    return {name: value for name, value in details.items() if value is not ...}


def binding(who="User:ann", operation=Operation.READ, name="orders", host="*", kind=ResourceType.TOPIC):
    pattern = PatternType.PREFIXED if name.endswith("-") else PatternType.LITERAL
    return AclBinding(kind, name, pattern, who, host, operation, Permission.ALLOW)


def acl(*fields, namespace="", **named):
    rule = binding(*fields, **named)
    return grant("acl", namespace, member_text(rule.principal), describe_rule(rule), allows=rule)


def grant(*fields, **named):
    return _grant_info(_Given(*fields, **named)).model_dump()


def token(name, issued=0, used=None):
    times = {"issued_at_ms": EPOCH_MS + 1000 * issued, "last_used_at_ms": used and EPOCH_MS + 1000 * used}
    return {"id": name, "name": name, "owner": "User:ann", "state": "active", **times}


def user(name, source="metadata"):
    return {"name": name, "enabled": True, "super_user": False, "source": source}


def report(*trails, tenant="", needed=0, **held):
    draft = ReportDraft(SINCE, UNTIL, tenant)
    for number, trail in enumerate(trails, 1):
        chain = draft.chain(f"node {number}")
        chain.in_cluster = len(trails) > 1
        for line in trail.lines:
            chain.feed(line)
        if not tenant:
            chain.reaches(needed, chain._recorded or EVENT_TYPES)
        draft.verdicts.append(chain.verdict(()))
    return draft.finish({"grants": [], "tokens": [], "users": []} | held, {})


def states(trail, *grants, **named):
    """In the order of `grants`."""
    rows = report(trail, grants=list(grants), **named)["grants"]
    found = {(row["namespace"], row["holder"], row["name"]): row["state"] for row in rows}
    return [found.get((each["namespace"], each["holder"], each["name"])) for each in grants]


def test_audit_report_sums_topic_use_over_nodes_and_only_within_the_period():
    one, two = MadeUp(), MadeUp()
    one.does(999, "early", "consume", "topic:orders").does(2_000, "ann", "produce", "topic:orders", count=5)
    one.does(2_000, "ann", "produce", "topic:*").does(2_001, "ann", "describe", "topic:other")
    one.add(2_002, "erasure_change", "order", "topic:orders", details={"count": [], "groups": "7"})
    one.add(2_003, "something_new", "order", details={"count": "many"})
    two.does(3_000, "ann", "produce", "topic:orders").does(3_000, "eve", "describe", "topic:orders", "denied")
    two.add(4_000, "residency", "bridge-copy", "bridge:eu", details={"topic": "orders"})
    two.add(5_000, "topic_delete", "delete", "topic:orders", principal="user:admin")
    two.does(100_010, "late", "consume", "topic:orders")
    two.does(100_030, "bob", "consume", "topic:orders", count=9, first_use=False)
    two.does(100_090, "later", "consume", "topic:orders", count=9, first_use=False)
    found = report(one, two)
    assert [[row[key] for key in ("principal", "wrote", "read", "refused")] for row in found["topics"]] == [
        ["bridge:eu", 1, 0, 0],
        ["user:ann", 6, 0, 0],
        ["user:bob", 0, 9, 0],
        ["user:eve", 0, 0, 1],
    ]
    assert at(5_000) in found["topics"][0]["note"]
    assert (found["verdict"], found["covered"], found["gaps"]) == ("intact", True, [])


def test_audit_report_excludes_access_after_its_period_and_flags_counts_that_straddle_the_edges():
    one, two = MadeUp(), MadeUp()
    one.does(1_030, "before", "consume", "topic:t", count=9, first_use=False)
    one.does(1_030, "within", "consume", "topic:t")
    for who in "after", "moved":
        one.does(100_010, who, "consume", "topic:t")
    one.add(100_010, "data_rule", "unmask", "topic:t", "allowed", "user:after", details={"count": 1})
    one.does(100_030, "after", "consume", "topic:t", count=9, first_use=False)
    two.does(100_030, "moved", "consume", "topic:t", count=9, first_use=False)
    two.add(100_040, "residency", "bridge-copy", "bridge:eu", details={"topic": "t"})
    assert {row["principal"]: "may have" in row["note"] for row in report(one, two)["topics"]} == {
        "bridge:eu": True,
        "user:before": True,
        "user:moved": True,
        "user:within": False,
    }


def test_audit_report_does_not_call_a_login_unused_if_its_session_was_open_during_the_period():
    def ended(second, who, since):
        details = {"credential": "token", "credential_id": who, "connected_at_ms": EPOCH_MS + 1000 * since}
        trail.add(second, "session", "end", principal=f"user:{who}", details=details)

    trail, names = MadeUp(), ["earlier", "later", "throughout"]
    ended(900, "earlier", 10)
    ended(200_000, "later", 150_000)
    ended(200_000, "throughout", 10)
    grants = [acl(f"User:{who}", Operation.DESCRIBE) for who in names]
    held = {"grants": grants, "tokens": list(map(token, names)), "users": list(map(user, names))}
    found = report(trail, **held)
    for section in held:
        assert [row["state"] for row in found[section]] == ["unused", "unused", "cannot tell"]


def test_access_report_keeps_a_limited_number_of_resource_names_and_says_it_is_incomplete(monkeypatch):
    monkeypatch.setattr(audit_uses, "_NAMES_KEPT", 3)
    trail = MadeUp()
    for number in range(5):
        trail.does(2_000, "ann", "join", f"group:{number}")
        trail.does(2_000, "eve", "describe", f"topic:{number}", "denied")
    grants = [acl(name=name, kind=ResourceType.GROUP) for name in "14"]
    assert states(trail, *grants, acl("User:bob")) == ["used", "cannot tell", "unused"]
    found = report(trail)
    assert (len(found["topics"]), [gap["hides"] for gap in found["gaps"]]) == (3, [["details"]])


def test_audit_report_lists_an_unmask_event_without_a_topic_as_only_possibly_applying():
    trail = MadeUp()
    for who in "old", "new", "upgraded", "masked":
        trail.does(2_000, who, "consume", "topic:orders").does(2_000, who, "consume", "topic:other")
        if who != "masked":
            trail.does(2_000, who, "unmask", "rule:cards")
    for second, who in (2_000, "new"), (9_000, "upgraded"):
        trail.add(
            second, "data_rule", "unmask", "topic:orders", "allowed", f"user:{who}", details={"rule": "cards"}
        )
    found = {
        f"{row['principal'][5:]} {row['topic']}": (row["unmasked"], row["maybe_unmasked"])
        for row in report(trail)["topics"]
        if row["unmasked"] or row["maybe_unmasked"]
    }
    assert found == dict.fromkeys(("new orders", "upgraded orders"), (["cards"], [])) | dict.fromkeys(
        ("old orders", "old other", "upgraded other"), ([], ["cards"])
    )


def test_audit_report_counts_an_acl_as_used_if_it_matches_a_request_that_another_rule_allowed():
    trail = MadeUp().does(2_000, "ann", "consume", "topic:eu-orders", groups=["staff"], engine="super-users")
    trail.does(2_000, "ann", "consume", "topic:denied", "denied")
    used = [acl(name=name) for name in ("eu-orders", "eu-", "*")]
    used += [acl(who, name="eu-") for who in ("User:*", "Group:staff")] + [
        acl(operation=Operation.ALL, name="*")
    ]
    unused = [acl(name=name) for name in ("eu", "us-", "denied")] + [acl("Group:others", name="*")]
    unused += [acl(operation=Operation.WRITE, name="*"), acl(name="*", kind=ResourceType.GROUP)]
    assert states(trail, *used, *unused) == ["used"] * len(used) + ["unused"] * len(unused)
    assert states(trail, acl(name="*", host="10.0.0.9")) == ["cannot tell"]


def test_audit_report_counts_a_describe_request_as_use_only_of_an_acl_that_it_needed():
    read, write = acl(), acl(operation=Operation.WRITE)
    trail = MadeUp().does(2_000, "ann", "describe", "topic:orders", rule=read["name"])
    assert states(trail, read) == ["used"]
    assert states(trail.does(2_000, "ann", "produce", "topic:orders"), read, write) == ["unused", "used"]
    listing = [acl(who, Operation.DESCRIBE, "other") for who in ("User:ann", "User:absent")]
    assert states(trail, *listing) == ["cannot tell", "unused"]


def test_audit_report_classifies_roles_members_and_policies_as_used_or_unused():
    permits = [
        Permit(f"topic:{name}", ("consume",)) for name in ("a", "of-a-former-member", "in-a-scope", "b")
    ]
    role = [grant("permission", "", "role:r", each.resource, allows=each) for each in permits]
    members = [
        grant("role", "", who, "role:r") for who in ("group:staff", "user:bob", "user:cy", "user:idle")
    ]
    policies = [grant("policy", "", "", f"{name} (p.cedar:1)", "file") for name in ("moved", "silent")]
    trail = MadeUp().does(2_000, "ann", "consume", "topic:a", groups=["staff"])
    trail.does(2_000, "gone", "consume", "topic:of-a-former-member", engine="rbac", rule="role:r (f:3)")
    trail.does(2_000, "admin", "consume", "topic:in-a-scope", scope=["role:r"])
    trail.does(2_000, "bob", "consume", "topic:of-a-former-permission", engine="rbac", rule="role:r")
    trail.does(2_000, "cy", "consume", "topic:c", engine="cedar", rule="moved (p.cedar:9)")
    assert states(trail, *role, *members, *policies) == [
        *("used", "used", "used", "unused"),
        *("used", "used", "cannot tell", "unused"),
        *("used", "cannot tell"),
    ]


@pytest.mark.parametrize(
    ("resource", "reason"), [("topic:*", "counted together: more names"), (f"topic:rvn_{'a' * 60}", "")]
)
def test_audit_report_cannot_judge_grants_of_a_user_whose_requests_lack_resource_names(resource, reason):
    trail = MadeUp().does(2_000, "ann", "consume", resource, reason=reason)
    assert states(trail, acl(), acl("User:bob")) == ["cannot tell", "unused"]


def dropping(trail, kind):
    return trail.add(5_000, "audit", "gap", details={"count": 1, f"of_{kind}": 1})


def without(kind):
    return MadeUp(events=[each for each in EVENT_TYPES if each != kind])


GAPS = {
    "the trail begins": lambda: MadeUp(5_000),
    "did not stop in order": lambda: MadeUp().start(5_000),
    "has run without its trail": lambda: MadeUp().stop(4_000).start(5_000, after_pause=True),
    "its version does not say": lambda: MadeUp().stop(4_000).start(5_000, after_pause=...),
    "version does not say": lambda: MadeUp(after_pause=...).stop(4_000).start(5_000),
    "does not say": lambda: MadeUp().does(9, "x", "a", "b", token_id=...).stop(4_000).start(5_000),
    "were dropped": lambda: dropping(MadeUp(), "authorization"),
    "lacks authorization": lambda: without("authorization").stop(5_000).start(5_000),
    "lacks cluster_change": lambda: without("cluster_change").stop(5_000).start(5_000),
    "nothing shows that authorization": lambda: MadeUp(events=...).stop(5_000).start(5_000),
    "cut or changed": lambda: MadeUp().add(5_000, "audit", "file_changed"),
    "back in time": lambda: MadeUp().does(5_000, "x", "a", "b").does(3_000, "x", "a", "b"),
    "clock was wrong": lambda: (
        MadeUp().does(-9_000, "ann", "consume", "topic:orders").does(5_000, "x", "a", "b")
    ),
    "has left the cluster": lambda: MadeUp().add(5_000, "cluster_change", "remove", "node:3"),
}


@pytest.mark.parametrize("reason", GAPS)
def test_audit_report_calls_nothing_unused_during_a_trail_gap_on_any_node(reason):
    held = {"grants": [acl()], "tokens": [token("old"), token("young", 6_000)], "users": [user("ann")]}
    found = report(MadeUp(), GAPS[reason](), **held)
    assert not found["covered"]
    assert any(reason in gap["reason"] and gap["until"] == at(5_000) for gap in found["gaps"])
    assert [(row["state"], row["unused_since"]) for name in held for row in found[name]] == [
        ("cannot tell", at(5_000)),
        ("cannot tell", at(5_000)),
        ("unused", at(6_000)),
        ("cannot tell", at(5_000)),
    ]


def test_audit_report_sees_no_gap_in_clean_restarts_or_lost_session_events():
    for trail in MadeUp().stop(4_000).start(5_000), dropping(MadeUp(), "session"), without("authentication"):
        assert report(trail)["gaps"]
        assert states(trail, acl()) == ["unused"]
    assert report(without("authentication"), users=[user("ann")])["users"][0]["state"] == "cannot tell"
    assert not report(MadeUp().start(900))["gaps"]


def test_audit_report_draws_no_conclusion_from_a_truncated_or_broken_chain():
    trail = MadeUp().does(5_000, "bob", "join", "group:g").does(6_000, "ann", "consume", "topic:orders")
    trail.does(7_000, "bob", "join", "group:g")
    assert states(trail, acl("User:cy"), needed=5) == ["cannot tell"]
    start, first, use, last = trail.lines
    for lines in [first, last], [first, use.replace(b"ann", b"bob"), last], [first, b"[]", last]:
        trail.lines = [start, *lines]
        found = report(trail, grants=[acl()])
        assert found["verdict"] == "broken"
        assert (found["grants"][0]["state"], found["grants"][0]["unused_since"]) == ("cannot tell", None)


def test_audit_report_accounts_for_grants_created_during_or_after_the_period():
    trail = MadeUp().grants(5_000, binding(name="during-")).grants(6_000, binding(name="old"), "failure")
    trail.add(200_000, "role_change", "create", "role:r", details={"given_to": ["user:ann"]})
    trail.add(200_000, "user_change", "alter", "user:after").grants(200_000, binding(name="later"))
    grants = [acl(name=name) for name in ("during-", "old", "later")] + [
        grant("role", "", "user:ann", "role:r")
    ]
    found = report(
        trail, grants=grants, tokens=[token("t", 200_000)], users=[user("after"), user("f", "file")]
    )
    assert [
        (row["state"], row["unused_since"]) for row in found["grants"] + found["tokens"] + found["users"]
    ] == [
        ("cannot tell", None),
        ("unused", SINCE),
        ("unused", at(5_000)),
        *[("cannot tell", None)] * 3,
        ("unused", SINCE),
    ]
    assert "age is unknown" in found["users"][1]["note"]
    assert "age is unknown" in report(trail.start(300_000), grants=[acl()])["grants"][0]["note"]


def test_audit_report_counts_a_token_as_used_by_a_session_that_began_earlier():
    tokens = [
        token("deployed"),
        token("idle", used=500),
        token("login", used=3_000),
        token("session", used=500),
    ]
    trail = MadeUp().does(2_000, "ann", "consume", "topic:orders", token_id="session")
    held = {"tokens": tokens, "grants": [grant("transform", "", "deployed", "")]}
    assert [row["state"] for row in report(trail, **held)["tokens"]] == [
        "cannot tell",
        "unused",
        "used",
        "used",
    ]
    trail.does(2_000, "ann", "consume", "topic:orders", token_id=...)
    assert report(trail, **held)["tokens"][1]["state"] == "cannot tell"


def test_audit_report_keeps_namespaces_apart_and_omits_tenant_access_from_the_global_report():
    trail = MadeUp().does(2_000, "ann", "consume", "topic:orders", realm="acme/prod")
    assert states(trail, acl()) == ["unused"]
    permit = grant("permission", "", "role:r", "p", allows=Permit("topic:*", ("consume",)))
    grants = [acl(namespace="prod"), acl(namespace="dev"), permit]
    grants += [grant("role", namespace, "user:ann", "role:r") for namespace in ("", "dev")]
    trail.lines.append(trail.lines[-1])  # A node may send a line twice.
    assert states(trail, *grants, tenant="acme") == ["used", "unused", "used", "used", "unused"]
    assert report(trail, tenant="acme")["topics"][0]["read"] == 1


@pytest.mark.parametrize(("details", "until"), [({"until": at(9_000)}, at(9_000)), ({}, UNTIL)])
def test_audit_report_takes_the_end_of_a_tenants_logging_gap_from_the_gap_event(details, until):
    trail = MadeUp().add(5_000, "audit", "gap", realm="acme", details={"count": 1, **details})
    assert [gap["until"] for gap in report(trail, tenant="acme")["gaps"]] == [until]


def test_audit_paging_follows_file_rotations_and_hides_tenant_lines_without_breaking_the_chain(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(trail_read_jobs, "PAGE_BYTES", 2_000)
    trail = MadeUp()
    for second in range(100, 3_000, 100):
        trail.does(second, "ann", "consume", "topic:t", realm="secret/prod" if second % 500 else "")
    for name, lines in {
        f".{0:020}": trail.lines[:5],
        f".{5:020}": trail.lines[5:20],
        "": trail.lines[20:],
    }.items():
        (tmp_path / f"audit.log{name}").write_bytes(b"\n".join(lines) + (b"\n" if name else b'\n{"half'))

    def read(since, root_only):
        page = {"next": ""}
        while page["next"] is not None:
            page = trail_read_jobs.read_trail(str(tmp_path / "audit.log"), since, page["next"], root_only)
            yield from page["lines"].encode().splitlines()

    assert list(read("", False)) == trail.lines
    assert list(read(SINCE, False)) == trail.lines[5:]
    trail.lines = list(read("", True))
    found = report(trail)
    assert b"secret" not in b"".join(trail.lines)
    assert (found["verdict"], found["topics"][0]["read"]) == ("intact", 4)
    assert [each["name"] for each in found["left_out"]] == ["topics of tenants"]


def test_audit_paging_skips_no_earlier_file_because_of_a_file_with_a_wrong_date(tmp_path):
    trail = MadeUp().does(2_000, "ann", "consume", "topic:t").does(-9_000, "x", "a", "b")
    for name, line in zip((f".{0:020}", f".{1:020}", ""), trail.lines, strict=True):
        (tmp_path / f"audit.log{name}").write_bytes(line + b"\n")
    assert (
        trail_read_jobs.read_trail(str(tmp_path / "audit.log"), SINCE, "", False)["lines"].encode()
        == trail.lines[0]
    )


def test_flushing_audit_counts_early_for_a_report_affects_one_tenant_and_is_rate_limited():
    decisions, other = (
        Decisions(each=False),
        replace(ALICE, principal=Principal("User", "alice", "acme/prod")),
    )
    subjects = ALICE, replace(ALICE, token_id="t"), other

    def early(now_ms):
        for subject in subjects * 3:
            decisions.decided(subject, Action(*WRITE), ALLOW)
        events, complete_ms = decisions.early_counts("", now_ms)
        return [(event.details["token_id"], event.details["count"]) for event in events], complete_ms

    assert early(100) == ([(None, 2), ("t", 2)], 100)
    assert early(101) == ([], 100)
    assert early(200) == ([(None, 6), ("t", 6)], 200)
    assert [(event.tenant, event.details["count"]) for event in decisions.counts()] == [("acme", 8)]


@pytest.mark.slow
def test_audit_report_memory_does_not_grow_with_the_number_of_events():
    draft, trail, sizes = ReportDraft(SINCE, UNTIL), MadeUp(), []
    tracemalloc.start()
    try:
        for second in range(2_000, 402_000, 200):
            dropped = {"count": 1, "of_authorization": 1}
            trail.does(second // 5, "ann", "consume", "topic:orders").add(
                second, "audit", "gap", details=dropped
            )
            while trail.lines:
                draft.chain("node 1").feed(trail.lines.pop(0))
            if second in (100_000, 400_000):
                sizes.append(tracemalloc.get_traced_memory()[0])
    finally:
        tracemalloc.stop()
    assert sizes[1] - sizes[0] < 30_000


def test_audit_report_does_not_let_a_late_count_move_a_topics_use_beyond_the_period():
    trail = MadeUp().does(99_990, "ann", "consume", "topic:orders")
    trail.does(100_030, "ann", "consume", "topic:orders", count=9, first_use=False)
    [row] = report(trail)["topics"]
    assert (row["since"], row["until"], row["read"]) == (at(99_990), UNTIL, 10)


def test_audit_report_keeps_names_as_plain_text_in_every_output_format(capsys):
    names = ['=cmd|"/c"!A1', "<script>alert(1)</script>", "\x1b[2J\u202eevil\nrow", "half \ud800", "@x,y;=z"]
    trail = MadeUp()
    for name in names:
        trail.does(2_000, name, "describe", f"topic:{name}", "denied")
    found = report(trail, tokens=[token(name) for name in names])
    assert {row["topic"] for row in json.loads(json.dumps(found))["topics"]} == set(names)
    show_report(found)
    page, sheet = "\n".join(html_lines(found)), "\n".join(csv_lines(found))
    for text in capsys.readouterr().out, page, sheet:
        assert all(line.isprintable() for line in text.split("\n"))
        assert r"\x1b[2J\u202eevil\nrow" in text
    rows = list(csv.DictReader(io.StringIO(sheet)))
    assert [row["section"] for row in rows].count("topics") == len(names)
    assert not any(cell.startswith(("=", "@", "+", "-")) for row in rows for cell in row.values())
    assert r"y\u003b=z" in sheet and ";=" not in sheet
    parser, tags, texts = HTMLParser(), set(), []
    parser.handle_starttag = lambda tag, attributes: tags.update([tag, *dict(attributes)])
    parser.handle_data = texts.append
    parser.feed(page)
    assert names[1] in texts
    of_the_head = {"html", "lang", "head", "meta", "charset", "http-equiv", "content", "title", "style"}
    assert tags - of_the_head == {"body", "h1", "h2", "p", "table", "thead", "tr", "th", "td"}


def test_audit_file_without_a_readable_line_is_reported_as_broken_not_empty():
    with pytest.raises(CommandFailed, match="the audit log's hash chain is broken"):
        report_of_files({"log": [b"[1, 2]"]}, {"log": {"findings": [], "key": "pem"}}, "", "")


def test_audit_report_month_option_gives_utc_bounds_and_refuses_invalid_periods():
    now = datetime(2026, 2, 1, 0, 30, tzinfo=timezone(timedelta(hours=2)))
    assert month_period("last", now) == ("2025-12-01T00:00:00.000Z", "2026-01-01T00:00:00.000Z")
    assert month_period("Last month", datetime(2024, 3, 31, tzinfo=UTC)) == month_period("2024-02", now)
    assert month_period("this", now)[1] == "2026-02-01T00:00:00.000Z"
    for wrong in ("", "", "2026-13"), ("", "", "May"), (SINCE, "", "last"), (UNTIL, SINCE, ""):
        with pytest.raises(WrongArgument):
            period_of(*wrong)


def counted_without_names(**details):
    """A trail in which ann has read a topic while she had no share left."""
    guard = FloodGuard(lambda: EPOCH_MS + 2_000_000)
    guard.measured(TrailBudget(bound_bytes=1_024, used_bytes=1_024, keep_ms=1))
    read = AuditEvent("authorization", "consume", "topic:orders", "allowed", "user:ann", details=details)
    line = guard.admit(read)
    assert line.reason == TOGETHER
    fields = line.event_type, line.action, line.resource, line.result, line.principal, line.reason
    return MadeUp().add(2_000, *fields, details=line.details)


def test_audit_report_cannot_tell_if_group_acls_are_used_when_events_lack_resource_names():
    trail = counted_without_names(engine="acl", groups=("analysts",))
    assert states(trail, acl("Group:analysts"), acl("Group:others")) == ["cannot tell", "unused"]


@pytest.mark.parametrize(("engine", "state"), [("cedar", "cannot tell"), ("acl", "unused")])
def test_audit_report_cannot_tell_if_roles_are_used_when_policy_decisions_lack_resource_names(engine, state):
    membership = grant("role", "", "user:ann", "role:readers")
    assert states(counted_without_names(engine=engine), membership) == [state]


def session_counted_without_names(ended, connected=500, others=0):
    """A trail with the end of ann's session. It shares its count with others if they are many."""
    guard = FloodGuard(lambda: EPOCH_MS + 1000 * ended)
    guard.measured(TrailBudget(bound_bytes=1_024, used_bytes=1_024, keep_ms=10**12))
    details = {"credential": "token", "credential_id": "idle", "connected_at_ms": EPOCH_MS + 1000 * connected}
    for who in [*(f"user:u{number}" for number in range(others)), "user:ann"]:
        line = guard.admit(AuditEvent("session", "end", "session:1", principal=who, details=details))
    assert line.reason == TOGETHER
    assert bool(line.principal) == (not others)
    fields = line.event_type, line.action, line.resource, line.result, line.principal, line.reason
    return MadeUp().add(ended, *fields, details=line.details)


def states_of_tokens_and_users(trail):
    tokens = [token("idle"), token("other") | {"owner": "User:bob"}]
    found = report(trail, tokens=tokens, users=[user("ann"), user("bob")])
    return {(row["kind"], row["holder"]): row["state"] for row in found["tokens"] + found["users"]}


@pytest.mark.parametrize("ended", [2_000, 200_000], ids=["in the period", "after it"])
def test_audit_report_cannot_tell_if_a_users_tokens_are_used_when_its_session_lacks_a_token_id(ended):
    found = states_of_tokens_and_users(session_counted_without_names(ended))
    assert found["token", "user:ann"] == "cannot tell"
    assert found["token", "user:bob"] == found["user", "user:bob"] == "unused"


@pytest.mark.parametrize("ended", [2_000, 200_000], ids=["in the period", "after it"])
def test_audit_report_cannot_tell_if_any_token_or_user_is_used_when_a_session_lacks_its_user(ended):
    found = states_of_tokens_and_users(session_counted_without_names(ended, others=16))
    assert set(found.values()) == {"cannot tell"}


def test_audit_report_marks_tokens_unused_if_the_only_unattributed_session_began_after_the_period():
    found = states_of_tokens_and_users(session_counted_without_names(200_000, connected=150_000))
    assert set(found.values()) == {"unused"}


def test_audit_report_notes_a_recorded_loss_of_lines_without_invalidating_the_rest_of_the_period():
    gaps = TrailGaps()
    finding = {"file": "audit.log", "line": 7, "reason": f"{LOST_LINES} at {at(500)}"}
    verdict = ChainReading("node 1", gaps, lambda _: None).verdict([finding])
    assert verdict["note"] == finding["reason"]
    assert not list(gaps.within(SINCE, UNTIL))


def test_audit_report_does_not_call_unused_what_has_been_used_since_its_period():
    trail = MadeUp().does(200_000, "ann", "consume", "topic:orders")
    trail.does(200_000, "cat", "consume", "topic:orders", token_id="taken-up")
    held = {
        "grants": [acl(), acl(name="spare")],
        "tokens": [token(name) | {"owner": "User:cat"} for name in ("taken-up", "the-spare")],
        "users": [user("ann"), user("bob")],
    }
    found = report(trail, **held)
    assert found["topics"] == []
    for section in held:
        in_use, spare = found[section]
        assert (in_use["state"], in_use["note"]) == (
            "needed",
            f"it was used after the period, at {at(200_000)}",
        )
        assert (in_use["last_used"], in_use["unused_since"]) == (None, None)
        assert spare["state"] == "unused"


def test_later_describe_keeps_no_spare_right_if_a_used_one_implies_it():
    spare, writes = acl(), acl(operation=Operation.WRITE)
    trail = MadeUp().does(2_000, "ann", "produce", "topic:orders")
    assert states(trail.does(200_000, "ann", "describe", "topic:orders"), spare, writes) == ["unused", "used"]
    only_describes = MadeUp().does(200_000, "ann", "describe", "topic:orders")
    assert states(only_describes, spare) == ["needed"]


def test_audit_report_counts_earlier_requests_of_an_outside_login_for_the_groups_that_it_had_last():
    trail = MadeUp().does(2_000, "jo", "consume", "topic:orders", groups=["old"])
    trail.does(200_000, "jo", "consume", "topic:other", groups=["new"])
    assert states(trail, acl("Group:new"), acl("Group:others")) == ["used", "unused"]


def test_audit_report_keeps_the_alter_of_an_administrator_who_has_only_changed_groupings():
    alter = {"operation": Operation.ALTER, "name": "kafka-cluster", "kind": ResourceType.CLUSTER}
    grants = [acl(who, namespace="prod", **alter) for who in ("User:ann", "User:bob")]
    trail = MadeUp().does(2_000, "ann", "rbac-assignment-manage", "cluster", realm="acme", engine="rbac")
    assert states(trail, *grants, acl(namespace="prod"), tenant="acme") == ["needed", "unused", "unused"]
