"""A real PostgreSQL from Debian or conda-forge, on a free port of loopback and in a directory of its own."""

import itertools
import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import psycopg2
import pytest
from psycopg2.extensions import make_dsn

from tests.deployment.programs import CACHE, installed
from tests.shipped.pki import make_pki
from tests.shipped.ports import free_port
from tests.shipped.waiting import until, until_served

USER, PASSWORD = "postgres", "a 'secret' of the database"

SETTINGS = {
    "listen_addresses": "127.0.0.1",
    "unix_socket_directories": "",
    "wal_level": "logical",
    "max_replication_slots": 64,
    "max_wal_senders": 32,
    "shared_buffers": "16MB",
    "dynamic_shared_memory_type": "mmap",  # Its files go with the directory, also after a kill.
    "fsync": "off",  # Tests kill processes, which loses no written page.
    "autovacuum": "off",
}

_numbers = itertools.count()


def programs():
    """The directory of the newest server that is installed."""
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"), key=lambda path: float(path.parts[-3]))
    if not found:
        if os.environ.get("RIVVEN_REQUIRE_INTEROP") == "1":
            pytest.fail("PostgreSQL is not installed")
        pytest.skip("PostgreSQL is not installed: apt install postgresql")
    return found[-1].parent


def programs_of_18():
    """The server does not run as root, and no other user may enter root's home."""
    return installed("postgresql", Path("/var/cache/rivven-tests") if os.geteuid() == 0 else CACHE) / "bin"


class Postgres:
    """With `tls` it has a certificate for localhost from `pki.ca`. It takes plain connections too.

    With `standby_of` it follows that server, through the physical slot `name`.
    """

    def __init__(self, *, tls=False, version_18=False, standby_of=None, **settings):
        self._programs = programs_of_18() if version_18 else programs()
        # PostgreSQL refuses to run as root, and no other user may enter pytest's directories.
        self.directory = Path(tempfile.mkdtemp(prefix="rivven-postgres-"))
        self.data, self.log = self.directory / "data", self.directory / "log"
        self.port = free_port()
        self.host, self.name, self._primary = f"127.0.0.1:{self.port}", f"standby_{self.port}", standby_of
        self.pki = make_pki(self.directory / "pki") if tls else None
        self._settings = SETTINGS | {"port": self.port} | settings
        if self.pki:
            self._settings |= {
                "ssl": "on",
                "ssl_cert_file": self.pki.certificate,
                "ssl_key_file": self.pki.key,
            }
        self._as = {"cwd": self.directory, "env": {"LC_ALL": "C"}}
        self._process = None

    def __enter__(self):
        try:
            (self.directory / "password").write_text(PASSWORD)
            if os.geteuid() == 0:
                nobody = pwd.getpwnam("nobody")
                self._as |= {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
                for path in (self.directory, *self.directory.rglob("*")):
                    os.chown(path, nobody.pw_uid, nobody.pw_gid)
            options = [
                "-U",
                USER,
                "--pwfile=password",
                "--auth=scram-sha-256",
                "--encoding=UTF8",
                "--no-sync",
            ]
            command = [self._programs / "initdb", *options, self.data]
            if self._primary:
                options = ["-R", "-C", "-S", self.name, "--checkpoint=fast", "--no-sync", "--no-manifest"]
                options += ["-D", self.data, "-d", self._primary.conninfo()]
                command = [self._programs / "pg_basebackup", *options]
            done = subprocess.run(
                command, capture_output=True, text=True, check=False, timeout=300, **self._as
            )
            assert done.returncode == 0, done.stderr
            return self.start()
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *_):
        self.stop(signal.SIGQUIT)
        shutil.rmtree(self.directory)

    def start(self):
        options = [f"--{name}={value}" for name, value in self._settings.items()]
        with self.log.open("a") as log:
            command = [self._programs / "postgres", "-D", self.data, *options]
            self._process = subprocess.Popen(command, stdout=log, stderr=log, **self._as)
        until_served(
            self._process, self.log, 120, lambda: self.connect().close(), [psycopg2.OperationalError]
        )
        return self

    def stop(self, how=signal.SIGINT):
        """By default a fast shutdown, which waits until every stream has confirmed what it was sent."""
        if self._process is not None:
            self._process.send_signal(how)
            self._process.wait(120)
            self._process = None

    def _stop_and_list_children(self):
        """They have process groups of their own."""
        pid = self._process.pid
        self._process.send_signal(signal.SIGSTOP)
        until(lambda: _status(pid)[0] == "T")
        everybody = (int(path.name) for path in Path("/proc").glob("[0-9]*"))
        return [child for child in everybody if _status(child)[1] == str(pid)]

    @contextmanager
    def frozen(self):
        """No process of the server runs, but the kernel keeps its connections. Afterwards it is killed."""
        try:
            for child in self._stop_and_list_children():
                os.kill(child, signal.SIGSTOP)
            yield
        finally:
            self.kill()

    def kill(self):
        """SIGKILL for the server and for each of its children."""
        children = self._stop_and_list_children()
        for child in children:
            os.kill(child, signal.SIGKILL)
        until(lambda: all(_status(child)[0] in "ZX" for child in children))
        self.stop(signal.SIGKILL)

    def connect(self, database="postgres"):
        """A connection of the superuser, on which every statement commits."""
        connection = psycopg2.connect(
            host="127.0.0.1",
            port=self.port,
            dbname=database,
            user=USER,
            password=PASSWORD,
            sslmode="disable",
            gssencmode="disable",
            client_encoding="UTF8",
        )
        connection.autocommit = True
        return connection

    def execute(self, statement, parameters=None, *, database="postgres"):
        """The rows of the statement, if it has any."""
        with closing(self.connect(database)) as connection, connection.cursor() as cursor:
            cursor.execute(statement, parameters)
            return cursor.fetchall() if cursor.description else None

    def conninfo(self):
        login = {"user": USER, "password": PASSWORD, "sslmode": "disable", "gssencmode": "disable"}
        return make_dsn(host="127.0.0.1", port=self.port, dbname="postgres", **login)

    def configure(self, **settings):
        """Change settings, and wait until new connections have them."""
        for name, value in settings.items():
            self.execute(f"alter system set {name} = %s", [value])
        self.execute("select pg_reload_conf()")
        until(lambda: all(self.execute(f"show {name}") == [(value,)] for name, value in settings.items()))

    def promote(self):
        assert self.execute("select pg_promote(true, 120)") == [(True,)]

    def new_database(self, options=""):
        name = f"shop{next(_numbers)}"
        self.execute(f"create database {name} {options}")
        return name

    def source_config(self, database, tables, **more):
        """The `config` of a source that reads these tables."""
        tls = {"ca_path": str(self.pki.ca)} if self.pki else {"mode": "disable"}
        login = {"host": "127.0.0.1", "port": self.port, "user": USER}
        login["password"] = f"file:{self.directory / 'password'}"
        return login | {"database": database, "tables": list(tables), "tls": tls} | more


def _status(pid):
    """The state of a process and its parent's id."""
    with suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[:2]
    return "X", ""
