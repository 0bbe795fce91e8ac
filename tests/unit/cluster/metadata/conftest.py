"""Every test of a family also checks that snapshots do not change, and that commands can be forwarded."""

import pytest

from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.cluster.metadata.forwarding import pack, unpack
from rivven.cluster.metadata.image import FAMILIES
from rivven.cluster.metadata.interfaces import Image
from rivven.config.broker_settings import broker_defaults


@pytest.fixture(autouse=True)
def _snapshots_do_not_change(monkeypatch):
    apply = Image.apply

    def checked(image, event):
        if image.version > 20:  # Some tests fill a family to its limit.
            apply(image, event)
            return
        expected, unread = repr(list(image.events())), image.events()
        apply(image, event)
        assert repr(list(unread)) == expected

    monkeypatch.setattr(Image, "apply", checked)


@pytest.fixture(autouse=True)
def _commands_are_forwarded(monkeypatch):
    for family in FAMILIES:

        def forwarded(part, command, image, now_ms, decide=family.decide):
            if part.version > 20 or type(command) not in part.commands:
                return decide(part, command, image, now_ms)
            events, reply = decide(part, unpack(pack(command)), image, now_ms)
            return events, unpack(pack(reply))

        monkeypatch.setattr(family, "decide", forwarded)


@pytest.fixture
def machine() -> MetadataMachine:
    return MetadataMachine(EffectiveBrokerConfigs(1, broker_defaults()))
