"""How the command's process ends."""

import subprocess
import sys

import pytest

PROGRAM = """
import atexit, sys, threading
import rivven_cli.entry, rivven_cli.main

class Witness:
    def __del__(self, write=__import__("os").write):
        write(2, b"taken apart")

def serve():
    sys.modules[{module!r}] = sys
    threading.Thread(target=threading.Event().wait, daemon=True).start()
    atexit.register(print, "closed")
    sys.exit(7)

witness = Witness()
rivven_cli.main.main = serve
rivven_cli.entry.main()
"""


@pytest.mark.parametrize(("module", "said"), [("rivven.app.serve", ""), ("other", "taken apart")])
def test_broker_with_daemon_threads_exits_before_interpreter_finalization(module, said):
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM.format(module=module)], capture_output=True, text=True
    )
    assert (done.returncode, done.stdout, done.stderr) == (7, "closed\n", said)


def test_command_with_kafka_clients_exits_before_openssl_frees_its_state():
    program = PROGRAM.format(module="confluent_kafka")
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert (done.returncode, done.stdout, done.stderr) == (7, "closed\n", "")


@pytest.mark.skipif(sys.platform != "linux", reason="it needs Linux's /dev/full as a full disk")
def test_command_with_kafka_clients_fails_if_its_last_output_is_lost():
    command = [sys.executable, "-E", "-c", PROGRAM.format(module="confluent_kafka")]
    with open("/dev/full", "w") as full:
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True)
    assert done.returncode == 120 and "No space left on device" in done.stderr
