"""A PostgreSQL server with logical decoding, which accepts only TLS and passwords over TCP."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

from tests.ecosystem.installing import program


@contextmanager
def postgresql(manual, port):
    """Yields a function that runs SQL in the database `shop`. The server shows the broker's certificate."""
    initdb = Path(program("initdb", "postgresql", *Path("/usr/lib/postgresql").glob("*/bin"))).resolve()
    # PostgreSQL refuses to run as root, and no other user can enter the test's directory.
    user = "nobody" if os.geteuid() == 0 else None
    with tempfile.TemporaryDirectory() as home:
        pki = manual.broker.pki
        for path in (home, shutil.copy(pki.certificate, home), shutil.copy(pki.key, home)):
            shutil.chown(path, user or os.geteuid())
        options = ["--username=postgres", "--encoding=UTF8", "--no-locale", "--no-sync"]
        subprocess.run([initdb, *options, "data"], cwd=home, user=user, check=True)
        hosts = "local all all trust\nhostssl all all 127.0.0.1/32 scram-sha-256\n"
        Path(home, "data/pg_hba.conf").write_text(hosts)
        command = [initdb.with_name("postgres"), "-Ddata", "-h127.0.0.1", f"-p{port}", f"-k{home}"]
        tls = ["--ssl=on", "--ssl_cert_file=../server.crt", "--ssl_key_file=../server.key"]
        server = manual.start("postgresql", [*command, *tls, "--wal_level=logical"], cwd=home, user=user)
        address = [f"-h{home}", f"-p{port}", "-Upostgres"]

        def sql(text, database="shop"):
            psql = [initdb.with_name("psql"), *address, "-Xq", "-vON_ERROR_STOP=1", database]
            subprocess.run(psql, input=text.encode(), check=True)

        try:
            server.until(lambda: subprocess.call([initdb.with_name("pg_isready"), *address]) == 0)
            sql("create database shop", "postgres")
            yield sql
        finally:
            server.process.send_signal(signal.SIGQUIT)  # This also ends its children, at once.
            server.process.wait()
