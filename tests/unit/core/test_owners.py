"""Root replaces and writes the files of another user, and that user is refused a file of root's."""

from __future__ import annotations

import grp  # noqa: F401 - a child that is not root may be unable to read the standard library
import io
import logging
import os
import select
import stat
import sys
import tempfile
import warnings
from pathlib import Path

import click
import pytest

from rivven.core.private_files import write_for_service
from rivven.errors import StorageFailed
from rivven.telemetry.logs import configure_logging
from rivven_cli.file_ownership import restore_ownership_at_exit
from rivven_cli.main import run
from rivven_client.stored_profiles import choose_default, store_profile, store_secret
from rivven_shared.file_owners import user_name, why_failed, with_ownership_hint
from tests.architecture.source import ROOT
from tests.shipped.command import RIVVEN, execute

pytestmark = pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0,
    reason="only root on Linux can give files to other users",
)

SERVICE, OTHER = 54321, 54322


def facts(path):
    found = path.lstat()
    return found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode)


def given(path, user, group, mode):
    os.chown(path, user, group)
    path.chmod(mode)


@pytest.fixture
def folder(monkeypatch):
    """The working directory. Unlike pytest's own, other users reach it."""
    with tempfile.TemporaryDirectory() as name:
        os.chmod(name, 0o755)
        monkeypatch.chdir(name)
        yield Path(name)


def as_service(work):
    """What `work` returns or is refused, in a child process."""
    reader, writer = os.pipe()
    # pytest's workers have threads. The child needs none of their locks, and the wait below has a limit.
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", ".* is multi-threaded, use of fork", DeprecationWarning)
        pid = os.fork()
    if pid == 0:
        try:
            os.setgroups([])
            os.setgid(SERVICE)
            os.setuid(SERVICE)
            try:
                said = str(work())
            except OSError as error:
                said = why_failed(error)
            os.write(writer, said.encode())
        finally:
            os._exit(0)
    os.close(writer)
    with open(reader) as stream:
        assert select.select([stream], [], [], 60)[0]
        said = stream.read()
    os.waitpid(pid, 0)
    return said


def test_tls_renewal_by_root_keeps_the_files_owner_and_group_read_permission(folder, capsys):
    issue = ["tls", "issue", "--cn", "localhost", "--out", "tls", "--name", "server", "--force"]
    crl = ["tls", "crl", "--out", "tls/ca.crl"]
    (tls := folder / "tls").mkdir()
    given(tls, SERVICE, SERVICE, 0o700)
    key, certificate = tls / "server.key", tls / "server.crt"
    assert run(["tls", "init-ca", "--cn", "CA"]) == run(issue) == run(crl) == 0
    assert facts(key) == (SERVICE, SERVICE, 0o600)
    assert facts(certificate) == facts(tls / "ca.crl") == (SERVICE, SERVICE, 0o644)
    for kept in ((OTHER, OTHER, 0o600), (0, SERVICE, 0o640)):
        before = key.read_bytes()
        given(key, *kept)
        given(tls / "ca.crl", *kept)
        assert run(issue) == run(crl) == 0
        assert facts(key) == kept and facts(tls / "ca.crl")[:2] == kept[:2] and key.read_bytes() != before
    assert "chown" not in capsys.readouterr().err

    given(key, 0, 0, 0o644)
    assert run(issue) == 0 and facts(key) == (0, 0, 0o600) and "chown" in capsys.readouterr().err
    assert run(["tls", "init-ca", "--cn", "CA", "--dir", "tls"]) == 0 and facts(tls / "ca.key") == (
        0,
        0,
        0o600,
    )


def test_key_file_is_not_replaced_if_its_owner_cannot_be_kept(folder):
    (key := folder / "key").write_text("old")
    given(key, OTHER, OTHER, 0o600)
    given(folder, SERVICE, SERVICE, 0o755)
    assert f"belongs to {OTHER}, and only root can keep that" in as_service(
        lambda: write_for_service(key, b"new")
    )
    given(folder, 0, 0, 0o1777)
    with pytest.raises(PermissionError, match="everybody may write"):
        write_for_service(key, b"new")
    assert os.listdir(folder) == ["key"] and key.read_text() == "old"


def test_permission_error_names_the_blocking_path_and_the_command_to_fix_it(folder):
    (tls := folder / "my tls").mkdir()
    (key := tls / "key").write_text("secret")
    given(key, 0, 0, 0o600)
    given(tls, 0, 0, 0o700)
    runs = f"and this process runs as {user_name(SERVICE)}; "
    root = (
        "Permission denied: {} belongs to root:root with mode {}, " + runs + "as root, run `chown 54321 '{}'`"
    )
    assert as_service(key.read_text) == root.format(tls, 700, tls) + " unless others need that folder"
    tls.chmod(0o755)
    quoted = str(PermissionError(13, "Permission denied", str(key)))
    said = as_service(
        lambda: with_ownership_hint(f"the metadata cannot be read: {quoted}", "restore a backup")
    )
    assert "belongs to root:root with mode 600" in said and "backup" not in said
    assert as_service(key.read_text) == root.format(key, 600, key)
    assert as_service((tls / "new").touch).startswith(root.format(tls, 755, tls))
    given(key, SERVICE, SERVICE, 0)
    assert as_service(key.read_text).endswith(f"run `chmod u+rwX '{key}'`")


def test_permission_error_log_suggests_chown_only_for_the_real_path_and_not_for_paths_in_a_text(folder):
    (key := folder / "key").touch(0o600)

    def logged():
        stream, log = io.StringIO(), logging.getLogger("rivven.audit")
        handler = configure_logging("human", "info", stream)
        try:
            key.read_text()
        except OSError as error:
            log.error("not read: %s", error)
            log.error(f"not read: {error}")
            log.error("not read: %s", why_failed(error))
            failure = StorageFailed(f"the key cannot be read: {error}")
            failure.__cause__ = error
        log.error("audit checkpoints are not signed: %s", failure)
        log.warning("a user is denied the group %s", str(failure))
        handler.close()
        return stream.getvalue()

    cures = [line.count(f"run `chown {SERVICE} {key}`") for line in as_service(logged).splitlines()]
    assert cures == [1, 1, 1, 1, 0]


def test_wasm_module_signed_in_place_keeps_its_file_owner(folder):
    (module := folder / "clean.wasm").write_bytes(empty := b"\0asm\1\0\0\0")
    given(module, SERVICE, OTHER, 0o640)
    assert run(["wasm", "keygen", "vendor"]) == 0
    assert run(["wasm", "sign", "clean.wasm", "--key=vendor.key", "--name=clean", "--version=1"]) == 0
    assert facts(module) == (SERVICE, OTHER, 0o640) and module.read_bytes() != empty


def test_profiles_and_their_secrets_keep_their_owner_when_root_writes_them(folder):
    profiles = folder / "profiles.yaml"
    store_profile(profiles, "shop", {"bootstrap.servers": "one:9092"})
    store_secret(profiles, "shop", "sasl.password", "old")
    [secret] = folder.rglob("*password*")
    for path in (profiles, secret):
        given(path, SERVICE, OTHER, 0o600)
    store_profile(profiles, "bank", {"bootstrap.servers": "two:9092"})
    choose_default(profiles, "bank")
    store_secret(profiles, "shop", "sasl.password", "new")
    assert facts(profiles) == facts(secret) == (SERVICE, OTHER, 0o600)
    assert "two:9092" in profiles.read_text() and secret.read_text().strip() == "new"


def test_only_files_that_root_has_just_written_are_handed_to_the_service_user(folder):
    (home := folder / "home").mkdir()
    given(home, SERVICE, SERVICE, 0o700)
    (home / "data").mkdir()
    given(home / "data", SERVICE, SERVICE, 0o700)
    (home / "data/lost+found").mkdir()
    (secret := folder / "secret").touch()
    (roots := folder / "roots").mkdir()
    with click.Context(click.Command("init")):
        restore_ownership_at_exit(home / "data", folder / "new/keys", roots)
        for made in (home / "data/a/b", folder / "new/keys/keyring", roots / "kept"):
            made.parent.mkdir(parents=True, exist_ok=True)
            made.touch()
        (home / "data/soft").symlink_to(secret)
        (home / "data/hard").hardlink_to(secret)
    of_root = {str(path.relative_to(folder)) for path in folder.rglob("*") if facts(path)[0] == 0}
    assert of_root == {
        "secret",
        "roots",
        "roots/kept",
        *(f"home/data/{name}" for name in ("lost+found", "soft", "hard")),
    }


@pytest.mark.slow
def test_root_commands_for_a_stopped_broker_leave_its_files_owned_by_the_broker(folder):
    (home := folder / "home").mkdir()
    given(home, SERVICE, SERVICE, 0o700)
    config = (ROOT / "config/production.yaml").read_text().replace("/var/lib/rivven", str(home))
    (folder / "rivven.yaml").write_text(config + "storage: {encryption: {enabled: true}}\n")
    for words in ("keys init", "server init --admin admin", "server reset-password --user admin"):
        execute([RIVVEN, *words.split(), "--config", folder / "rivven.yaml"], check=True)
        assert {facts(path)[:2] for path in home.rglob("*")} == {(SERVICE, SERVICE)}
