"""A node of 0.7.0 has no findings, so `cluster status` judges its views."""

import pytest

from tests.cli.in_process import QUICK_LOGINS, Terminal
from tests.shipped.broker import FAST_SETTINGS, ShippedBroker
from tests.shipped.earlier import SEVENTH_RELEASE, program_of


@pytest.mark.slow
def test_views_of_0_7_0_give_the_same_codes(tmp_path):
    broker = ShippedBroker(tmp_path / "broker", extra=QUICK_LOGINS)
    broker.program = program_of(SEVENTH_RELEASE, tmp_path)
    with broker.unharmed():
        rivven = Terminal(broker)

        def verdict(options=""):
            status = rivven.json(f"cluster status {options}")
            return status["healthy"], {each["code"] for each in status["findings"]}

        # That release calls the short-lived certificate of the tests due.
        notes = {"NODE_TOO_OLD", "TOO_FEW_MACHINES", "EXPIRY_DUE"}
        assert verdict() == (True, notes)
        broker.change(broker=FAST_SETTINGS | {"num.partitions": 7})
        assert verdict() == (False, notes | {"CHANGE_AWAITS_RESTART"})
        broker.pki.key.write_bytes(b"no key")
        faults = {"CHANGE_AWAITS_RESTART", "CHANGE_REFUSED", "RESTART_WOULD_FAIL"}
        assert verdict("--thorough") == (False, notes | faults)
