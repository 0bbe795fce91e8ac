"""The guide's commands that send dead letters again, under a mask of the input."""

import os
import shlex
import subprocess
import time

import pytest

from tests.cli.in_process import QUICK_LOGINS
from tests.conformance.client import Client
from tests.dev.guide import USE
from tests.dev.runbook import blocks
from tests.features.data_rules.masks import CARD, mask
from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.registry import user_with
from tests.shipped.tenants import admin_of
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

LETTER = b'{"card": "%s"}' % CARD.encode()
RIGHTS = {"topic:*": ["consume", "produce", "delete", "describe"]}


def send_again(broker, account):
    [(_, recipe)] = blocks(USE / "transforms.md", "Send dead letters again")
    login = broker.connection(account=account).librdkafka_file(broker.directory / "login.properties")
    rivven = shlex.join([str(RIVVEN), "--command-config", str(login), "--admin-url", broker.admin_url()])
    done = subprocess.run(
        ["sh", "-c", f'rivven() {{ {rivven} "$@"; }}\n{recipe}'],
        cwd=broker.directory,
        env={"PATH": os.environ["PATH"], "HOME": str(broker.directory)},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )
    assert not (broker.directory / "letters.json").exists()
    return done


def test_dead_letters_are_sent_again_only_by_an_operator_who_reads_them_unmasked(tmp_path):
    with (
        ShippedBroker(tmp_path, extra=QUICK_LOGINS).unharmed() as broker,
        Client(broker.connection()) as kafka,
        admin_of(broker) as admin,
    ):
        kafka.create_topic("signups")
        kafka.produced(kafka.create_topic("dlq.signups"), LETTER)
        failed_at = int(time.time())
        admin.add_data_rules([mask("signups")])
        until(lambda: int(time.time()) > failed_at)  # The page's trim goes by whole seconds.

        refused = send_again(broker, user_with(broker, RIGHTS))
        assert refused.returncode != 0 and "unmask on each of its masks" in refused.stderr, refused.stderr
        assert (kafka.values("signups"), kafka.values("dlq.signups")) == ([], [LETTER])

        sent = send_again(broker, user_with(broker, RIGHTS | {"rule:cards": ["unmask"]}))
        assert sent.returncode == 0, sent.stderr
        assert kafka.values("signups") == [LETTER]
        assert kafka.fetch("dlq.signups", 1).log_start_offset == 1
