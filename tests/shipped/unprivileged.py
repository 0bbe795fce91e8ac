"""Lets file modes bind a broker, although the tests may run as root."""

from __future__ import annotations

import os
import shlex
import shutil

import pytest

from tests.shipped.broker import ShippedBroker


def bind_by_modes(broker: ShippedBroker) -> None:
    """From its next start on, the broker lacks root's right to read and write every file."""
    if os.geteuid() != 0:
        return
    if shutil.which("setpriv") is None:
        pytest.skip("setpriv is not installed, and root ignores file modes")
    script = broker.directory / "rivven-unprivileged"
    dropped = "--bounding-set=-dac_override,-dac_read_search"
    script.write_text(f'#!/bin/sh\nexec setpriv {dropped} {shlex.quote(str(broker.program))} "$@"\n')
    script.chmod(0o700)
    broker.program = script
