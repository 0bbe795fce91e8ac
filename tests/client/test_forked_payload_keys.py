"""Data keys in a child of `gunicorn --preload`: after a fork, and under gevent's patch that follows it."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

START = """
import os, signal, sys, threading, time

from rivven_client.payloads import Payloads
from rivven_keys.keyring_file import keyring_at

class GatedProvider:
    "A key service that answers once `before_wrap` has returned."

    before_wrap = staticmethod(lambda: None)

    def __init__(self):
        self.keyring, self.wraps = keyring_at(sys.argv[1]), 0
        self.keyring.create()

    def __getattr__(self, name):
        return getattr(self.keyring, name)

    def wrap(self, *given):
        self.wraps += 1
        self.before_wrap()
        return self.keyring.wrap(*given)

provider = GatedProvider()

def key_of(topic):
    return payloads.seal(topic, b"secret")[1][-1][1]

def fork_while_the_provider_is_asked(ask):
    asked = threading.Event()
    provider.before_wrap = lambda: (asked.set(), threading.Event().wait())
    threading.Thread(target=ask, daemon=True).start()
    asked.wait()
    if child := os.fork():
        os._exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    signal.alarm(40)  # It ends a child that hangs.
    provider.before_wrap = lambda: None
"""

FIRST_KEY = """
payloads = Payloads(provider)
fork_while_the_provider_is_asked(lambda: key_of("t"))
assert payloads.open("t", *payloads.seal("t", b"secret")) == b"secret"
"""

RENEWAL = """
from rivven_client.payloads import keys as payload_keys
payload_keys.RETRY_SECONDS = 0
payloads = Payloads(provider, lifetime_secs=0)
inherited = key_of("t")
fork_while_the_provider_is_asked(lambda: key_of("t"))
while key_of("t") == inherited:
    time.sleep(0.01)
"""

GREENLETS = """
payloads = Payloads(provider)
key_of("used before the fork")
fork_while_the_provider_is_asked(lambda: key_of("other"))

import gevent.monkey
gevent.monkey.patch_all(ssl=False)
provider.wraps, provider.before_wrap = 0, lambda: time.sleep(0.05)
greenlets = [gevent.spawn(key_of, "t") for _ in range(8)]
assert len({each.get() for each in greenlets}) == provider.wraps == 1
"""


def run(program, folder):
    command = [sys.executable, "-c", START + program, folder / "keys"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, done.stderr


def test_child_makes_a_first_data_key_although_its_parent_was_making_one(tmp_path):
    run(FIRST_KEY, tmp_path)


def test_child_rotates_a_data_key_although_its_parent_was_rotating_it(tmp_path):
    run(RENEWAL, tmp_path)


def test_greenlets_wait_for_one_first_data_key_if_gevent_patches_after_the_fork(tmp_path):
    run(GREENLETS, tmp_path)
