"""A family is stored, snapshotted, decided and read back like the core's own events."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, ClassVar

import pytest

from rivven.cluster.metadata import controller, image, records
from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.cluster.metadata.interfaces import EventCodec


@dataclass(frozen=True)
class Painted:
    colour: str


@dataclass(frozen=True)
class Paint:
    colour: str


class Paints:
    codecs: ClassVar = (
        EventCodec(
            Painted,
            "painted",
            lambda event: event.colour,
            lambda event: {"colour": event.colour},
            lambda document: Painted(document["colour"]),
        ),
    )
    commands: ClassVar = (Paint,)

    def __init__(self) -> None:
        self.version = 0
        self.colours: list[str] = []

    def decide(self, command: Any, image: Any, now_ms: int) -> tuple[tuple[Any, ...], Any]:
        return (Painted(command.colour),), f"{command.colour} at {now_ms}"

    def apply(self, event: Any, version: int) -> None:
        self.colours.append(event.colour)
        self.version = version

    def events(self) -> Iterator[Any]:
        return map(Painted, list(self.colours))


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> MetadataMachine:
    monkeypatch.setattr(image, "FAMILIES", (*image.FAMILIES, Paints))
    monkeypatch.setattr(controller, "_FAMILY_OF_COMMAND", {Paint: Paints})
    monkeypatch.setattr(records, "_FAMILY_CODECS", {Painted: Paints.codecs[0]})
    monkeypatch.setitem(records._DECODERS, "painted", Paints.codecs[0].build)
    return MetadataMachine(EffectiveBrokerConfigs(1, {}))


def test_command_of_a_metadata_extension_is_applied_journaled_and_included_in_snapshots(
    machine: MetadataMachine,
) -> None:
    outcome = machine.decide(Paint("red"), 7, now_ms=42)
    assert outcome.replies == ((7, "red at 42"),)
    [event] = outcome.events
    assert machine.decode(machine.encode(event)) == Painted("red")
    machine.apply(event)
    assert machine.image.of(Paints).colours == ["red"]
    assert machine.image.of(Paints).version == machine.image.version == 1
    assert list(machine.snapshot()) == [Painted("red")]
