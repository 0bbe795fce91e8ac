"""The guides of docs/use print what they show. test_guides.py follows the first ones."""

from __future__ import annotations

import subprocess
from contextlib import contextmanager

import pytest
import yaml

from rivven.config.admin import RestConfig
from tests.client.other_project import WITHOUT_OUR_PLUGINS
from tests.connect.postgres import Postgres
from tests.dev.guide import USE, follow_guide
from tests.dev.runbook import blocks
from tests.dev.stranger import BIN, Stranger
from tests.dev.transcript import matches_shown, parse_steps
from tests.features.transforms import guests
from tests.shipped.dev import DevBroker
from tests.shipped.waiting import until

WAIT_SECONDS_MAX = 90

DYING_PRODUCER = """
import os

from rivven_client.sync import Producer

with Producer(transactional_id="billing-1") as producer, producer.transaction():
    producer.send("invoices", b"unfinished")
    producer.flush()
    os._exit(0)
"""


@pytest.fixture(scope="module")
def stranger(tmp_path_factory):
    broker = DevBroker(tmp_path_factory.mktemp("use"))
    broker.environment["XDG_CONFIG_HOME"] = str(broker.directory / "config")
    with broker:
        yield Stranger(broker)


@contextmanager
def run_in_background(stranger, command):
    """Runs a command that the page starts in another terminal."""
    with (stranger.directory / "background.log").open("ab") as log:
        process = subprocess.Popen(
            ["sh", "-ec", f"exec {BIN}/{command}"],
            cwd=stranger.directory,
            env=stranger.broker.environment,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
    try:
        yield
    finally:
        process.terminate()
        process.wait(WAIT_SECONDS_MAX)


def wait_until_shown(stranger, block):
    """Repeats a block's one command until it prints what the page shows."""
    [step] = parse_steps(block)

    def printed():
        return stranger.tries(step.command).stdout

    until(lambda: matches_shown(step.shown, printed()), WAIT_SECONDS_MAX, why=printed)


def read_section(page, heading):
    return [text for _, text in blocks(USE / page, heading)]


@pytest.mark.slow
def test_work_queue_guide_leads_to_a_dead_letter_that_the_next_guide_sends_back(stranger):
    follow_guide(stranger, "work-queue.md", "Create the queue", "Run a worker")
    [counts] = read_section("work-queue.md", "Watch the queue")
    wait_until_shown(stranger, counts)
    follow_guide(stranger, "dead-letters.md")


@pytest.mark.slow
def test_http_guide_stores_records_and_reads_them_by_cursor(stranger):
    """In one shell, because the later blocks use the variables of the first."""
    sections = ("Store a record", "Send batches", "Read by cursor")
    sections += ("Validate webhooks", "Recognize a retried webhook")
    steps = [block for heading in sections for block in read_section("http.md", heading)]
    assert len(steps) == (USE / "http.md").read_text().count("```console")
    assert "team" in stranger.types_with_curl("".join(steps))


def test_http_guide_shows_a_valid_configuration():
    [block] = read_section("http.md", "Serve other hosts")
    assert "records.example.com" in RestConfig.model_validate(yaml.safe_load(block)["rest"]).own_names


@pytest.mark.nightly
@pytest.mark.parametrize("page", ["share-groups.md", "query.md", "sharing.md"])
def test_guide_prints_what_it_shows(stranger, page):
    follow_guide(stranger, page)


@pytest.mark.nightly
def test_flask_guide_creates_its_queue(tmp_path):
    """On its own broker, because the guide to work queues uses the same name."""
    with DevBroker(tmp_path) as broker:
        follow_guide(Stranger(broker), "flask.md")


@pytest.mark.nightly
def test_testing_guide_shows_the_result_of_its_first_test(stranger, monkeypatch):
    monkeypatch.setitem(stranger.broker.environment, "PYTEST_ADDOPTS", " ".join(WITHOUT_OUR_PLUGINS))
    follow_guide(stranger, "testing.md")


@pytest.mark.nightly
def test_transactions_guide_unblocks_a_stuck_reader(stranger):
    stranger.types(f"rivven topic create invoices; python {stranger.saves('dying.py', DYING_PRODUCER)}")
    stranger.types("rivven produce invoices later")
    read = "rivven consume invoices --from-beginning --exit-at-end"
    assert stranger.types(read) == ""
    follow_guide(stranger, "transactions.md")
    assert stranger.types(read) == "later\n"


@pytest.mark.nightly
def test_taskiq_guide_prints_the_result_of_its_task(stranger):
    tasks, set_up, send = read_section("taskiq.md", "Run a task")
    stranger.saves("tasks.py", tasks)
    stranger.types(set_up)
    with run_in_background(stranger, "taskiq worker tasks:broker --workers 1"):
        stranger.types(send)


@pytest.mark.nightly
def test_transforms_guide_leads_to_a_running_transform(stranger):
    """With a module that only copies. tests/features/transforms builds and runs the one in Go."""
    (stranger.directory / "redact.wasm").write_bytes(guests.copy())
    follow_guide(stranger, "transforms.md", "A first module")
    file, start, produce, listing = read_section("transforms.md", "Start a runner")
    config = yaml.safe_load(file)
    described = yaml.safe_load(stranger.types("rivven cluster describe -o yaml"))
    config["transforms"]["cluster_id"] = described["cluster_id"]
    stranger.saves("connect.yaml", yaml.safe_dump(config))
    with run_in_background(stranger, start):
        stranger.types(produce)
        wait_until_shown(stranger, listing)


@pytest.mark.nightly
def test_postgres_guide_leads_from_a_failed_check_to_a_streaming_source(stranger, monkeypatch):
    grants, file, failed_check, passed_check, start, consume = read_section("postgres.md", "Run a source")
    [listing] = read_section("postgres.md", "Watch it")
    monkeypatch.setitem(stranger.broker.environment, "SHOP_PASSWORD", "...")
    with Postgres(tls=True) as pg:
        pg.execute("create database shop")
        pg.execute("create table orders (id bigint primary key, item text)", database="shop")
        pg.execute("insert into orders values (1, 'tea')", database="shop")
        pg.execute(grants, database="shop")
        config = yaml.safe_load(file)
        here = {"host": "localhost", "port": pg.port, "tls": {"ca_path": str(pg.pki.ca)}}
        config["sources"]["orders"]["config"] |= here
        stranger.saves("connect.yaml", yaml.safe_dump(config))

        statement = stranger.types(failed_check).partition("owner run: ")[2].splitlines()[0]
        pg.execute(statement, database="shop")
        stranger.types(passed_check)
        with run_in_background(stranger, start):
            wait_until_shown(stranger, listing)
            stranger.types(consume)
