"""`rivven produce --json` sends a transform's dead letters again only if no mask spoils them."""

import json

import pytest

from rivven_cli.exits import Exit
from tests.cli.in_process import Terminal, quick_broker
from tests.conformance.client import Client, fresh
from tests.features.data_rules.masks import CARD, mask
from tests.features.transforms.modules import import_module
from tests.shipped.registry import user_with
from tests.shipped.tenants import admin_of

pytestmark = pytest.mark.medium

VALUE = json.dumps({"card": CARD})


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with quick_broker(tmp_path_factory.mktemp("letters")) as broker:
        yield broker


class Letters:
    """An input and its dead-letter topic."""

    def __init__(self, broker, admin, kafka, file):
        self.rivven, self.admin, self.kafka, self.file = Terminal(broker), admin, kafka, file
        self.input, self.dead = kafka.create_topic(), kafka.create_topic()

    def mask(self, topic, when):
        self.admin.add_data_rules([mask(topic, fresh("m"), when=when, headers=[])])

    def fail(self, reader=None):
        """Writes a letter as a runner does, and saves what `reader` gets."""
        self.rivven(f"produce {self.dead} --header rivven.topic={self.input} '{VALUE}'")
        read = (reader or self.rivven)(f"consume {self.dead} --from-beginning --exit-at-end -o json")
        self.file.write_text(read.out)

    def are_sent(self, sender=None, topic=None):
        (sender or self.rivven)(f"produce {topic or self.input} --json --file {self.file}")
        return self.kafka.values(topic or self.input)

    def refusal(self, sender=None):
        said = (sender or self.rivven)(f"produce {self.input} --json --file {self.file}", Exit.REFUSED).err
        assert "replay" in said and self.kafka.values(self.input) == []
        return said


@pytest.fixture
def letters(broker, tmp_path):
    with admin_of(broker) as admin, Client(broker.connection()) as kafka:
        yield Letters(broker, admin, kafka, tmp_path / "letters.json")


def test_letters_are_sent_without_a_mask_and_by_a_user_who_lifts_a_mask_on_read(letters):
    letters.fail()
    assert letters.are_sent() == [VALUE.encode()]
    letters.mask(letters.input, "read")
    assert letters.are_sent() == [VALUE.encode()] * 2


def test_mask_on_write_of_the_input_refuses_its_letters_and_no_other_lines(letters):
    letters.mask(letters.input, "write")
    letters.fail()
    assert letters.input in letters.refusal()
    letters.mask(other := letters.kafka.create_topic(), "write")
    assert len(letters.are_sent(topic=other)) == 1
    lines = {"value": VALUE}, {"value": VALUE, "topic": other, "partition": 0, "offset": 0}
    letters.file.write_text("\n".join(map(json.dumps, lines)))
    assert len(letters.are_sent()) == 2


def test_letters_whose_headers_a_mask_on_write_has_dropped_are_known_by_their_transform(letters):
    import_module(letters.admin, b"\0asm\1\0\0\0", name := fresh("t"))
    outputs = [letters.kafka.create_topic()]
    letters.admin.deploy_transform(name, input=letters.input, outputs=outputs, dead_letter=letters.dead)
    letters.mask(letters.dead, "write")
    letters.fail()
    assert "rivven.topic" not in letters.file.read_text() and letters.dead in letters.refusal()


def test_letters_that_were_read_under_the_mask_of_the_input_are_known_by_their_topic(letters, broker):
    letters.dead = letters.kafka.create_topic(f"dlq.{letters.input}")
    letters.mask(letters.input, "read")
    operator = Terminal(broker, user_with(broker, {"topic:*": ["consume", "produce"]}))
    letters.fail(operator)
    assert letters.dead in letters.refusal(operator)


def test_user_who_cannot_learn_the_masks_of_the_input_is_refused(letters, broker):
    letters.fail()
    writer = Terminal(broker, user_with(broker, {f"topic:{letters.input}": ["produce"]}))
    assert f"Read on {letters.input}" in letters.refusal(writer)
