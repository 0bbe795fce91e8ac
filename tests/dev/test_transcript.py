"""The comparison of a page's output with a command's: what it tolerates, and what it reports."""

from __future__ import annotations

import pytest

from tests.dev.runbook import Operator
from tests.dev.transcript import Step, matches_shown, parse_steps, strip_output


@pytest.mark.parametrize(
    ("shown", "printed"),
    [
        ("NAME  LAG\n\norders  3", "NAME        LAG\norders      3\n"),
        ("first\n...\nlast", "first\nsecond\nthird\nlast"),
        ("first\n...", "first"),
        ("leader: node ...", "leader: node 2"),
        ("expires 2026-03-01T10:00:00Z, in 29 days", "expires 2027-11-30T23:59:01Z, in 1 day"),
        ("at broker.example.com:9093.", "at 127.0.0.1:41234."),
        ("wrote /etc/rivven/rivven.yaml: 1.5 KiB in 20 ms", "wrote /tmp/a-0/etc/rivven.yaml: 900 B in 1.2 s"),
        ("cluster q1Sh-9_ISia_zwGINzRvyQ", "cluster -AbcdefghijklmnopqrstQ"),
        ("key 0a1b2c3d4e5f", "key 123456789012"),
    ],
)
def test_values_that_differ_between_runs_are_tolerated(shown, printed):
    assert matches_shown(shown, printed)


@pytest.mark.parametrize(
    ("shown", "printed"),
    [
        ("orders 3", "orders 4"),
        ("ALLOWED: user:alice", "DENIED: user:alice"),
        ("first", "first\nsecond"),
        ("first\n...\nlast", "last\nfirst"),
        ("first ... last", "first\nlast"),
        ("expires 2026-03-01", "expires never"),
        ("acme/prod", "acme/test"),
        ("TOPIC_AUTHORIZATION_FAILED", "GROUP_AUTHORIZATION_FAILED"),
    ],
)
def test_other_differences_are_reported(shown, printed):
    assert not matches_shown(shown, printed)


def test_a_command_continues_after_a_backslash_and_through_a_here_document():
    block = "$ echo a \\\n  b\na b\n$ cat <<'END'\n$ c\nEND\n"
    assert parse_steps(block) == [Step("echo a \\\n  b", "a b"), Step("cat <<'END'\n$ c\nEND", "")]
    assert strip_output(block) == "echo a \\\n  b\ncat <<'END'\n$ c\nEND\n"


def test_commands_of_a_block_share_a_shell_and_may_fail_where_the_page_says_so(tmp_path):
    block = "$ A=1\n$ echo $A\n1\n$ echo Error: no >&2; false\nError: no\n$ false  # exits with 1\n"
    assert Operator(tmp_path).types(block) == "1\nError: no\n"


@pytest.mark.parametrize(
    ("block", "complaint"),
    [
        ("$ echo 2\n1\n", "the page shows"),
        ("$ false\n$ touch later\n", "exited with 1"),
        ("$ true  # exits with 1\n", "exited with 0"),
        ("$ exit\n$ touch later\n", "the shell ended"),
    ],
)
def test_a_block_fails_for_other_output_or_another_exit_code(tmp_path, block, complaint):
    with pytest.raises(AssertionError, match=complaint):
        Operator(tmp_path).types(block)
    assert not (tmp_path / "later").exists()
