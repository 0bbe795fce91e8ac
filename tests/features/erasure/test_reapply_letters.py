"""`rivven erase reapply` with a backup that has dead letters which no certificate lists."""

import json
from contextlib import chdir
from pathlib import Path

import pytest

from rivven_cli.exits import Exit
from rivven_cli.main import run
from tests.conformance.client import Client
from tests.conformance.sharing import send_dead_letters
from tests.features.dead_letters import queues
from tests.features.erasure.desk import desk_in
from tests.features.erasure.restoring import (
    ERASABLE,
    KEPT_FOR_EVER,
    SOME_TIME,
    certificate_after,
    copy_disk,
    keys_in,
    reasons,
    restore_disk,
    send_dated,
)
from tests.shipped.erasures import NO_WAIT, let_erase
from tests.shipped.on_disk import holding
from tests.shipped.registry import user_with
from tests.shipped.tenants import api_of

pytestmark = pytest.mark.slow

QUEUES = ("jobs", "closed", "mixed", "chained")
TAKES_LETTERS = {"errors.deadletterqueue.group.enable": "true"}


def send_letter(desk, topic, origin, offset, key=None, cause=None, **options):
    """Writes a letter as a share group does, about a record of `send_dated`."""
    headers = {
        "__dlq.errors.topic": origin,
        "__dlq.errors.partition": "0",
        "__dlq.errors.offset": str(offset),
    }
    if cause:
        headers["rivven.dlq.cause"] = cause
    desk.send(topic, (key, key and f"the data of {key}"), headers=headers, **options)


def fill_before_the_backup(desk):
    for name in QUEUES:
        desk.topic(name=name, settings=KEPT_FOR_EVER | ERASABLE)
        consent = {} if name == "closed" else ERASABLE
        desk.topic(name=f"dlq.{name}", settings=KEPT_FOR_EVER | TAKES_LETTERS | consent)
        send_dated(desk, name, (f"ann-of-{name}", 1), ("bob", 2))
    with Client(desk.broker.connection()) as client:
        assert send_dead_letters(client, "jobs", "dlq.jobs", "true") == 0
        assert len(queues.copies(queues.reject_all(client, "jobs"))) == 2
    send_letter(desk, "dlq.closed", "closed", 0, "ann-of-closed")
    send_letter(desk, "dlq.mixed", "mixed", 0, "of-a-former-topic")
    send_letter(desk, "dlq.mixed", "mixed", 0, cause="of a former topic", timestamp=SOME_TIME)
    send_letter(desk, "dlq.mixed", "mixed", 0, cause="cannot mail ann-of-mixed")
    send_letter(desk, "dlq.mixed", "mixed", 0)
    send_letter(desk, "dlq.chained", "chained", 0, "ann-of-chained")
    send_letter(desk, "dlq.chained", "dlq.chained", 0, "ann-of-chained")


@pytest.fixture(scope="module")
def desk(tmp_path_factory):
    with desk_in(tmp_path_factory.mktemp("letters"), NO_WAIT) as desk:
        desk.papers = tmp_path_factory.mktemp("certificates")
        let_erase(api_of(desk.broker), desk.broker.admin.user)
        fill_before_the_backup(desk)
        copy_disk(desk.broker)
        send_dated(desk, "jobs", ("ann-of-jobs", 3))
        orders = {}
        for name in QUEUES:
            assert run(desk.arguments(f"topic trim dlq.{name} --all --yes")) == Exit.OK
        for name in QUEUES:
            plan = desk.find(name, keys=[f"ann-of-{name}"], options={"dead_letters": True})
            [orders[name]] = desk.admin.erase(plan)
        with chdir(desk.papers):
            for name, order in orders.items():
                Path(f"{name}.json").write_bytes(certificate_after(desk.admin, order))
            Path("erasure.pub").write_text(desk.admin.erasure_key())
        restore_disk(desk.broker)
        yield desk


@pytest.fixture
def reapply(desk, capsys, monkeypatch):
    monkeypatch.chdir(desk.papers)
    typed = desk.typist(capsys)
    return lambda line, *more: typed(f"erase reapply --public-key erasure.pub {line}", *more)


def finish(desk, facts):
    [order] = facts["orders"]
    return json.loads(certificate_after(desk.admin, order))


def test_reapply_erases_the_letter_of_a_proved_record_and_needs_no_consent_of_other_topics(desk, reapply):
    assert "dead letters: 1 in dlq.jobs" in reapply("jobs.json --dry-run")
    certificate = finish(desk, reapply("jobs.json --yes -o json"))
    assert [each["name"] for each in certificate["topics"]] == ["jobs", "dlq.jobs"]
    assert keys_in(desk, "dlq.jobs") == ["bob"]
    assert not holding(desk.broker.directory, b"ann-of-jobs")
    assert "nothing is ordered" in reapply("jobs.json --yes")

    send_dated(desk, "jobs", ("carl", 9))  # A stranger gets the other listed offset, and fails.
    send_letter(desk, "dlq.jobs", "jobs", 2, "carl")
    facts = reapply("jobs.json --yes -o json", Exit.UNFINISHED)
    assert (facts["orders"], reasons(facts)) == ([], {"other_record": [2]})


def test_letter_in_a_topic_without_consent_refuses_the_order_or_is_left_and_reported(desk, reapply):
    before = desk.admin.erasures()
    printed = reapply("closed.json --yes", Exit.REFUSED)
    assert "topic alter dlq.closed" in printed and "--no-dead-letters" in printed
    assert desk.admin.erasures() == before

    facts = reapply("closed.json --no-dead-letters --yes -o json", Exit.UNFINISHED)
    assert reasons(facts) == {"left_letter": [0]}
    assert "1 dead letters are not listed" in str(finish(desk, facts)["requester_states"]["doubts"])
    assert reasons(reapply("closed.json --yes -o json", Exit.UNFINISHED)) == {"unproved_letter": [0]}


def test_reapply_takes_an_exceptions_text_but_only_reports_letters_of_a_former_topic(desk, reapply):
    facts = reapply("mixed.json --yes -o json", Exit.UNFINISHED)
    assert reasons(facts) == {"unproved_letter": [0, 1]}
    finish(desk, facts)
    assert [offset for _, offset, _, _ in desk.stored("dlq.mixed")] == [0, 1, 3]


def test_reapply_reports_an_unreadable_letter_topic_and_follows_letters_about_letters(desk, reapply):
    officer = user_with(
        desk.broker, {"topic:chained": ["consume", "erase"], "topic:dlq.chained": ["describe"]}
    )
    facts = reapply("chained.json --dry-run -o json", Exit.UNFINISHED, officer)
    assert facts["unread_letter_topics"] == ["dlq.chained"]
    finish(desk, reapply("chained.json --yes -o json"))
    assert desk.stored("dlq.chained") == []
