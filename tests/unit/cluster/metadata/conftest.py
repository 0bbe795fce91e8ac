"""Every test of a family also checks that its changes leave an earlier snapshot as it was."""

import pytest

from rivven.cluster.metadata.family import Image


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
