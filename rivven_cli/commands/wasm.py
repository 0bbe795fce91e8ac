"""`rivven wasm`: sign Wasm modules, trust their vendors, import and revoke them."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

import click

from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import (
    confirm,
    dry_run_option,
    output_option,
    report_done,
    report_dry_run,
    show_one,
    show_rows,
)
from rivven_cli.session import CliSession, pass_session
from rivven_client.admin import rest
from rivven_shared.file_owners import keep_owner, why_failed
from rivven_shared.secret_text import secret_in
from rivven_shared.symlinks import file_to_replace

KEY_BYTES_MAX = 4_096

_FILE = click.Path(path_type=Path, dir_okay=False)
_VERSION = click.IntRange(1, 2**31 - 1)


@click.group()
def wasm() -> None:
    """Sign Wasm modules, trust their vendors, import and revoke them."""


@contextmanager
def _translating_file_errors(file: Path | str) -> Iterator[None]:
    from rivven_shared.wasm_signatures import SignatureRefused

    try:
        yield
    except SignatureRefused as refusal:
        raise CommandFailed(f"{file}: {refusal}", code=Exit.REFUSED) from None
    except OSError as error:
        code = Exit.EXISTS if isinstance(error, FileExistsError) else Exit.FAILED
        raise CommandFailed(f"{file}: {why_failed(error)}", code=code) from None


def _read(file: Path, limit: int) -> bytes:
    with file.open("rb") as stream:
        return stream.read(limit + 1)


@wasm.command("keygen")
@click.argument("name", type=_FILE)
@output_option
def keygen(name: Path, output: str) -> None:
    """Generate a vendor's keys NAME.key and NAME.pub. No file is overwritten."""
    from rivven_shared import wasm_signatures as signatures

    private, key_file, public_file = os.urandom(32), Path(f"{name}.key"), Path(f"{name}.pub")
    public = signatures.public_key_of(private)
    if public_file.exists():
        raise CommandFailed(f"{public_file}: File exists", code=Exit.EXISTS)
    with (
        _translating_file_errors(key_file),
        open(os.open(key_file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as stream,
    ):
        stream.write(signatures.private_pem(private))
    with _translating_file_errors(public_file):
        public_file.write_text(signatures.public_pem(public))
    facts = {"key_id": signatures.key_id(public), "key": str(key_file), "public_key": str(public_file)}
    report_done(
        output, f"made the key {facts['key_id']}: keep {key_file} secret, and hand out {public_file}", facts
    )


@wasm.command("sign")
@click.argument("file", type=_FILE)
@click.option("--key", type=_FILE, required=True, help="The vendor's private Ed25519 key in PEM.")
@click.option("--key-password-file", type=_FILE, help="Its password, if it has one; - is standard input.")
@click.option("--name", required=True, help="The module's name.")
@click.option("--version", type=_VERSION, required=True, help="The module's version.")
@click.option("--out", "to", type=_FILE, help="Write the signed module here, and leave FILE as it is.")
@output_option
def sign(
    file: Path,
    key: Path,
    key_password_file: Path | None,
    name: str,
    version: int,
    to: Path | None,
    output: str,
) -> None:
    """Sign a module in place, as its vendor. It needs no broker."""
    from rivven_cli.passwords import read_password
    from rivven_shared import wasm_signatures as signatures

    password = read_password(key_password_file, secret_in).encode() if key_password_file else None
    with _translating_file_errors(key):
        private = signatures.private_key(_read(key, KEY_BYTES_MAX), password)
    with _translating_file_errors(file):
        data = signatures.sign_module(_read(file, signatures.FILE_BYTES_MAX), private, name, version)
    with _translating_file_errors(to or file):
        target = file_to_replace(to or file, may_create=True)
        partial = target.with_name(f".{target.name}.{os.getpid()}")
        try:
            with partial.open("xb") as stream:
                keep_owner(stream.fileno(), target)
                os.fchmod(stream.fileno(), file.stat().st_mode & 0o777)
                stream.write(data)
            partial.replace(target)
        finally:
            partial.unlink(missing_ok=True)
    signed = signatures.verify_vendor(signatures.split(data), [signatures.public_key_of(private)])
    facts = {"name": name, "version": version, "sha256": signed.sha256, "vendor": signed.vendor}
    report_done(output, f"signed {to or file} as {name}/{version} with the key {signed.vendor}", facts)


@wasm.command("trust")
@click.argument("file", type=_FILE)
@click.option("--name", help="A display name; by default the file's name.")
@output_option
@pass_session
def trust(session: CliSession, file: Path, name: str | None, output: str) -> None:
    """Trust the vendor whose public key is in FILE."""
    from rivven_shared.wasm_signatures import public_key, public_pem

    with _translating_file_errors(
        file
    ):  # A private key that is given by mistake must not leave this machine.
        pem = public_pem(public_key(_read(file, KEY_BYTES_MAX)))
    made = rest.trust_vendor(session.admin, pem, file.stem[:100] if name is None else name)
    report_done(output, f"the vendor's key {made['key_id']} is trusted", made)


@wasm.command("distrust")
@click.argument("key_id")
@dry_run_option
@output_option
@pass_session
def distrust(session: CliSession, key_id: str, dry_run: bool, output: str) -> None:
    """Stop trusting a vendor's key for signing Wasm modules. Transforms with its modules stop."""
    if dry_run:
        rest.delete_vendor(session.admin.dry_run(), key_id)
        report_dry_run(output, f"stop trusting the vendor's key {key_id}", {"key_id": key_id})
        return
    rest.delete_vendor(session.admin, key_id)
    report_done(
        output,
        f"the vendor's key {key_id} is not trusted",
        session.with_unconfirmed_nodes(output, {"key_id": key_id}),
    )


@wasm.command("vendors")
@output_option
@pass_session
def vendors(session: CliSession, output: str) -> None:
    """List the trusted vendors."""
    show_rows(output, list(rest.list_vendors(session.admin)), ("key_id", "name"))


@wasm.command("import")
@click.argument("file", type=click.File("rb"))
@output_option
@pass_session
def import_(session: CliSession, file: BinaryIO, output: str) -> None:
    """Upload a signed Wasm module to the cluster.

    The broker verifies the vendor's signature, and the cluster countersigns.
    """
    from rivven_client.admin.wasm import IMPORT_SECONDS, SENT_BYTES_MAX

    made = rest.import_module(session.admin_with_timeout(IMPORT_SECONDS), body=file.read(SENT_BYTES_MAX))
    report_done(output, f"imported {made['name']}/{made['version']} with the SHA-256 {made['sha256']}", made)


@wasm.command("list")
@click.option("--revoked", is_flag=True, help="List the revoked modules instead.")
@output_option
@pass_session
def list_(session: CliSession, revoked: bool, output: str) -> None:
    """List the imported modules."""
    if revoked:
        show_rows(output, list(rest.list_module_revocations(session.admin)), ("sha256", "modules", "reason"))
        return
    found = sorted(rest.list_modules(session.admin), key=lambda each: (each["name"], each["version"]))
    show_rows(output, found, ("name", "version", "size", "vendor", "sha256", "problem"))


@wasm.command("delete")
@click.argument("name")
@click.option("--version", type=_VERSION, required=True, help="The module's version.")
@dry_run_option
@output_option
@pass_session
def delete(session: CliSession, name: str, version: int, dry_run: bool, output: str) -> None:
    """Delete a module that no transform uses. It can be imported again."""
    if dry_run:
        rest.delete_module(session.admin.dry_run(), name, version)
        report_dry_run(output, f"delete {name}/{version}", {"name": name, "version": version})
        return
    rest.delete_module(session.admin, name, version)
    report_done(output, f"removed {name}/{version}", {"name": name, "version": version})


@wasm.command("revoke")
@click.argument("module")
@click.option("--version", type=_VERSION, help="Only this version; by default all that were imported.")
@click.option(
    "--reason", default="", metavar="TEXT", help="A comment, which is also recorded in the audit trail."
)
@click.option("-y", "--yes", is_flag=True, help="Do not ask before revoking several versions.")
@dry_run_option
@output_option
@pass_session
def revoke(
    session: CliSession, module: str, version: int | None, reason: str, yes: bool, dry_run: bool, output: str
) -> None:
    """Revoke a module permanently, under any name. MODULE is its name or its SHA-256."""
    from rivven_client.admin.wasm import digests_of

    is_digest = version is None and re.fullmatch("[0-9a-fA-F]{64}", module)
    digests = [module.lower()] if is_digest else digests_of(session.admin, module, version)
    if dry_run:
        for each in digests:
            rest.revoke_module(session.admin.dry_run(), each, reason)
        report_dry_run(output, f"revoke {', '.join(digests)} for ever", {"sha256": digests})
        return
    if len(digests) > 1:
        confirm(f"Revoke all {len(digests)} versions of {module} for ever?", yes)
    made = [rest.revoke_module(session.admin, each, reason) for each in digests]
    names = [name for each in made for name in each["modules"] or [each["sha256"]]]
    report_done(
        output, f"revoked {', '.join(names)}", session.with_unconfirmed_nodes(output, {"revocations": made})
    )


@wasm.command("key")
@output_option
@pass_session
def key_(session: CliSession, output: str) -> None:
    """Print the cluster's public key, with which `rivven connect` verifies Wasm modules."""
    from rivven_shared.wasm_signatures import public_key, public_pem

    found = rest.wasm_key(session.admin)
    if output == "table":
        with _translating_file_errors(session.admin.url):
            click.echo(public_pem(public_key(found["pem"])), nl=False)
    else:
        show_one(output, found)
