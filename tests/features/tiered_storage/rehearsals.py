"""Rehearsals beside a running broker, and a way to its bucket that refuses every write."""

from __future__ import annotations

import json
import threading
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

from tests.shipped.broker import ShippedBroker
from tests.shipped.command import RIVVEN, execute, spawn

_DENIED = b"<Error><Code>AccessDenied</Code><Message>Access Denied</Message></Error>"
_OF_ONE_HOP = {"connection", "content-length", "date", "server", "transfer-encoding"}


class ReadOnlyProxy:
    """Passes reads on to an S3 server, and answers all else as read-only credentials would.

    `refused` has the requests that would have changed something. A context manager.
    """

    def __init__(self, url):
        self.refused = []
        proxy = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                with closing(HTTPConnection(urlsplit(url).netloc, timeout=60)) as server:
                    server.request("GET", self.path, headers=dict(self.headers))
                    answer = server.getresponse()
                    self._answer(answer.status, answer.getheaders(), answer.read())

            def do_PUT(self):
                proxy.refused.append(f"{self.command} {self.path}")
                self._answer(403, [], _DENIED)

            do_POST = do_DELETE = do_PUT

            def _answer(self, status, headers, body):
                self.send_response(status)
                for name, value in headers:
                    if name.lower() not in _OF_ONE_HOP:
                        self.send_header(name, value)
                self.send_header("Content-Length", str(len(body)))
                self.send_header("Connection", "close")
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_):
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.05,))
        self.url = f"http://127.0.0.1:{self._server.server_address[1]}"

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()


class Rehearsal(ShippedBroker):
    """A rehearsal with the very configuration file of `production`. `endpoint_url` replaces the file's."""

    def __init__(self, production, directory, endpoint_url=None):
        super().__init__(directory)
        self._production, self.pki, self.config_path = production, production.pki, production.config_path
        self.key_store = self.data.with_name(f"{self.data.name}-rehearsal-keys")
        self._endpoint_url = endpoint_url

    def _environment(self):
        if self._endpoint_url is None:
            return super()._environment()
        return super()._environment() | {"RIVVEN_STORAGE__REMOTE__ENDPOINT_URL": self._endpoint_url}

    def offline(self, *words):
        """Runs a command that takes the configuration and the data directory."""
        command = [RIVVEN, *words, "--config", self.config_path, "--data-dir", self.data]
        return execute(command, timeout=180, env=self._environment())

    def make(self, *options):
        """Runs `rivven cluster restore --rehearse`, and returns its facts."""
        done = self.offline("cluster", "restore", "--rehearse", "-o", "json", *options)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def spawn(self):
        self.admin = self._production.admin
        self._ready_path.unlink(missing_ok=True)
        places = "--config", self.config_path, "--data-dir", self.data, "--ready-file", self._ready_path
        with self.log.open("ab") as log:
            command = [self.program, "server", *places]
            self._process = spawn(command, log, cwd=self.directory, env=self._environment())
