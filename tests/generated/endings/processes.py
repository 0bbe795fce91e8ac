"""The cluster that the programs read from, their certificate, and their processes."""

import json
import os
import signal
import subprocess
import sys
from dataclasses import replace

from tests.architecture.source import ROOT
from tests.generated.endings.program import STRUCK
from tests.shipped.client_certificates import ClientAuthority, ClientFiles
from tests.shipped.cluster import ShippedCluster

LISTENER = "sasl_and_ssl"
SESSION_MS = 3000
SETTINGS = {
    "group.consumer.heartbeat.interval.ms": 500,
    "group.consumer.session.timeout.ms": SESSION_MS,
    "group.consumer.min.session.timeout.ms": SESSION_MS,
}


class Site:
    """Three nodes. The programs' listener demands a certificate, and the test's own does not."""

    def __init__(self, directory):
        self._authority = ClientAuthority(directory / "clients")
        tls = self._authority.required_by(directory / "node-1")
        listeners = [
            {"name": "sasl_ssl", "bind": "127.0.0.1:0", "protocol": "sasl_ssl"},
            {"name": LISTENER, "bind": "127.0.0.1:0", "protocol": "sasl_ssl", "tls": tls},
        ]
        self.cluster = ShippedCluster(directory, settings=SETTINGS, extra={"listeners": listeners})
        self._files = ClientFiles(directory / "client.crt", directory / "client.key")
        self.renew_certificate()

    def renew_certificate(self):
        issued = self._authority.issue("billing")
        issued.key.replace(self._files.key)
        issued.certificate.replace(self._files.certificate)

    def connection(self):
        return replace(self.cluster.connection(LISTENER), client=self._files)


class Member:
    """One run of a program."""

    def __init__(self, arguments, path):
        self.arguments = arguments
        self._output, self._errors = path.with_suffix(".out"), path.with_suffix(".err")
        with self._output.open("wb") as output, self._errors.open("wb") as errors:
            self.process = subprocess.Popen(
                [sys.executable, "-P", "-X", "faulthandler", *arguments],
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=errors,
                env={"PYTHONPATH": str(ROOT), "HOME": str(path.parent), "PATH": os.defpath},
            )

    def lines(self):
        return self._output.read_text().split("\n")[:-1]

    def strikes(self):
        return self.lines().count(STRUCK)

    def plan(self, fault, countdown):
        try:
            self.process.stdin.write(json.dumps({fault: countdown}).encode() + b"\n")
        except BrokenPipeError:
            self.process.wait()

    def ended(self):
        code = self.process.poll()
        signals = (signal.SIGINT, signal.SIGTERM, signal.SIGKILL)
        assert code in (None, 0, 1) or -code in signals or code - 128 in signals, self.report()
        return code is not None

    def report(self):
        """For a failure. A program that still runs is aborted, so that it shows where its threads are."""
        self.process.send_signal(signal.SIGABRT)
        self.process.wait()
        return f"\n{self._errors.stem}, exit code {self.process.poll()}: {self._errors.read_text()[-5000:]}"

    def discard(self):
        self.process.kill()
        self.process.wait()
        self.process.stdin.close()
