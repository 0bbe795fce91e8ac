"""`examples/clean`, built with Redpanda's SDK, and the commands of its page."""

import json
import re
import shlex
import shutil

import pytest

from rivven_connect.wasm_guest import Budgets, Guest, GuestFailed, Input
from tests.dev.runbook import blocks
from tests.dev.transcript import assert_shown, parse_steps
from tests.features.transforms import rust
from tests.features.transforms.runners import transform_runner
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of, rivven_as

pytestmark = pytest.mark.slow

PAGE = rust.EXAMPLE.parents[1] / "docs/use/write-transforms.md"
[TRY] = (text for _, text in blocks(PAGE, "Try it without a broker"))
DEPLOY, READ = (text for _, text in blocks(PAGE, "Deploy it"))
EXPECTED = {
    "cleaned": [
        ("1", '{"item": "tea", "email": "***@example.com"}', [{"name": "shop", "value": "north"}]),
        ("2", '{"item": "cups", "note": "ask ***@example.org first"}', []),
        ("1", None, []),
    ],
    "rejects": [("3", "/9j/4A==", [])],
}


def records(lines, topic):
    found = [each for each in map(json.loads, lines.splitlines()) if each["topic"] == topic]
    return [(each["key"], each.get("value_base64") or each["value"], each["headers"]) for each in found]


@pytest.mark.timeout(400)  # A new machine fetches the compiler first.
@pytest.mark.nightly
def test_documented_rust_transform_example_builds_deploys_and_cleans_a_topic(tmp_path):
    check_budgets(rust.build_example(tmp_path).read_bytes())
    shutil.copy(rust.EXAMPLE / "orders.jsonl", tmp_path)
    with ShippedBroker(tmp_path / "broker") as broker, admin_of(broker) as admin:

        def follow(block):
            """Returns what the last command prints. The module's log goes to standard error."""
            for command, shown in parse_steps(block):
                printed = rivven(*shlex.split(command)[1:])
                assert_shown(re.sub(r"(?m)^log: .*", "", shown), printed, command)
            return printed

        def rivven(*words):
            return rivven_as(broker, None, *words, cwd=tmp_path, check=True).stdout

        tried = follow(TRY)
        assert {topic: records(tried, topic) for topic in EXPECTED} == EXPECTED
        follow(DEPLOY)
        with transform_runner(broker, tmp_path / "runner") as runner:
            runner.until(lambda: any("not text" in line["text"] for line in admin.transform_logs("clean")))
            for topic, expected in EXPECTED.items():
                read = rivven("consume", topic, "--from-beginning", "-n", str(len(expected)), "-o", "json")
                assert sorted(records(read, topic), key=str) == sorted(expected, key=str)
            follow(READ)


def check_budgets(module):
    """A large record fits the default fuel, and Rust's ways to fail are told apart."""
    with Guest(module, Budgets(memory_bytes=16 << 20, seconds=100), "in", ["out"]) as guest:
        large = b"plain " * 400_000
        assert guest.transform([Input(None, large)])[0].value == large
        for value, reason, line in (
            (b"\xff", "trap", "Utf8Error"),
            (b"a" * (17 << 20), "memory", "allocation"),
        ):
            with pytest.raises(GuestFailed) as failed:
                guest.transform([Input(None, value)])
            assert failed.value.reason == reason and line in guest.logs()[0]
