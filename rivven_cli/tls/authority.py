"""`rivven tls init-ca`, `issue`, `renew` and `crl`: a certificate authority kept in files, for users who have
none. Needs no server.

    pki/  ca.crt  ca.key  <name>.crt  <name>.key        keys mode 0600, certificates 0644
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

import click
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from rivven.tls import pki
from rivven.tls.pki import Authority
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import dry_run_option, output_option, report_dry_run, show_one, warn
from rivven_cli.tls.files import format_time
from rivven_cli.tls.key_files import (
    ask,
    open_key,
    passphrase_in,
    read_authority,
    read_certificate,
    read_intermediates,
    refuse_combined_pem,
    refuse_existing,
    write_certificates,
    write_pair,
)
from rivven_cli.unit_options import DURATION_DAYS
from rivven_shared.file_owners import why_failed

KEY_KINDS = ("ecdsa-p256", "ecdsa-p384", "rsa-3072", "rsa-4096")
PROFILES = ("server", "client", "node")
REASONS = {
    "key-compromise": "key_compromise",
    "ca-compromise": "ca_compromise",
    "superseded": "superseded",
    "cessation-of-operation": "cessation_of_operation",
    "affiliation-changed": "affiliation_changed",
    "privilege-withdrawn": "privilege_withdrawn",
}

_STEM = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,100}", re.ASCII)
_dir = click.option(
    "--dir",
    "directory",
    default="pki",
    show_default=True,
    type=click.Path(path_type=Path, file_okay=False),
    help="The directory of the CA: ca.crt and ca.key.",
)
_ca = click.option(
    "--ca",
    "ca_path",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="A CA certificate instead of DIR/ca.crt, followed in the file by its intermediates.",
)
_ca_key = click.option(
    "--ca-key",
    "ca_key_path",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="The CA's key, instead of DIR/ca.key.",
)
_passphrase = click.option(
    "--passphrase-file",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="The passphrase of the CA's key. Without this option, the command prompts if the key has one.",
)
_key_type = click.option(
    "--key-type",
    type=click.Choice(KEY_KINDS, case_sensitive=False),
    default=KEY_KINDS[0],
    show_default=True,
    help="The key type.",
)
_force = click.option("--force", is_flag=True, help="Overwrite existing files.")


@click.command("init-ca")
@_dir
@click.option("--cn", "common_name", required=True, metavar="NAME", help="The CA's common name.")
@click.option("--valid-for", default="3650d", show_default=True, type=DURATION_DAYS, help="At most 7300d.")
@click.option(
    "--permit",
    "permits",
    multiple=True,
    metavar="NAME",
    help="Restrict the CA to these names: dns:example.com (with subdomains), ip:10.0.0.0/8; repeatable.",
)
@_key_type
@click.option("--ask-passphrase", is_flag=True, help="Ask for a passphrase that protects the key.")
@click.option(
    "--passphrase-file",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="Protect the key with the passphrase in FILE.",
)
@_force
@output_option
def init_ca(
    directory: Path,
    common_name: str,
    valid_for: float,
    permits: tuple[str, ...],
    key_type: str,
    ask_passphrase: bool,
    passphrase_file: Path | None,
    force: bool,
    output: str,
) -> None:
    """Create a certificate authority (CA): a public certificate and a private key.

    Keep ca.key away from brokers: only `rivven tls issue`, `renew` and `crl` read it.
    """

    if ask_passphrase and passphrase_file is not None:
        raise click.UsageError("--ask-passphrase and --passphrase-file exclude each other.")
    ca_path, key_path = directory / "ca.crt", directory / "ca.key"
    refuse_existing((ca_path, key_path), force)
    passphrase = None
    if passphrase_file is not None:
        passphrase = passphrase_in(passphrase_file)
    elif ask_passphrase:
        passphrase = ask("Passphrase of the new key", confirm=True)
    certificate = create_authority(
        directory, common_name, timedelta(days=valid_for), key_type, permits, passphrase
    )
    show_one(output, {"authority": str(ca_path), "key": str(key_path), **_certificate_fields(certificate)})


def create_authority(
    directory: Path,
    common_name: str,
    lifetime: timedelta,
    key_type: str = KEY_KINDS[0],
    permits: Sequence[str] = (),
    passphrase: str | None = None,
) -> x509.Certificate:
    """Writes ca.crt and ca.key of a new CA into `directory`. Raises CommandFailed."""
    try:
        permitted = [pki.permitted_name(text) for text in permits]
        key = pki.make_key(key_type)
        subject = pki.subject_name(common_name)
        certificate = pki.make_authority(subject, key, datetime.now(UTC), lifetime, permitted)
    except pki.PkiError as error:
        raise CommandFailed(str(error), "", Exit.USAGE) from None
    key_pem = pki.key_pem(key, passphrase)
    write_pair(directory / "ca.crt", (certificate,), directory / "ca.key", key_pem, of_folder=False)
    return certificate


@click.command("issue")
@_dir
@_ca
@_ca_key
@click.option("--cn", "common_name", required=True, metavar="NAME", help="The certificate's common name.")
@click.option(
    "--san",
    "names",
    multiple=True,
    metavar="NAME",
    help="A subject alternative name: dns:HOST, ip:ADDRESS or uri:URI; repeatable. A server without any "
    "gets its --cn.",
)
@click.option(
    "--profile",
    type=click.Choice(PROFILES, case_sensitive=False),
    default="server",
    show_default=True,
    help="The certificate's usage; node means both server and client.",
)
@click.option(
    "--valid-for",
    default="90d",
    show_default=True,
    type=DURATION_DAYS,
    help="From 24h to 365d (397d at most).",
)
@_key_type
@click.option(
    "--out",
    type=click.Path(path_type=Path, file_okay=False),
    metavar="DIR",
    help="The output directory, instead of DIR.",
)
@click.option("--name", metavar="NAME", help="The base name of the files, instead of the --cn.")
@_passphrase
@_force
@output_option
def issue(
    directory: Path,
    ca_path: Path | None,
    ca_key_path: Path | None,
    common_name: str,
    names: tuple[str, ...],
    profile: str,
    valid_for: float,
    key_type: str,
    out: Path | None,
    name: str | None,
    passphrase_file: Path | None,
    force: bool,
    output: str,
) -> None:
    """Create a key and its certificate, signed by the CA, for a broker or for a client.

    With --force it replaces a pair, and warns of each name that is dropped; `rivven tls renew` keeps them. A
    running broker loads the new pair without a restart. Replaced files keep their owner, and new files that
    root creates get the owner of their directory.
    """

    stem = name or common_name
    if not _STEM.fullmatch(stem):
        raise click.UsageError(f"{stem!r} cannot be used as a file name: give --name.")
    folder = out or directory
    cert_path, key_path = folder / f"{stem}.crt", folder / f"{stem}.key"
    refuse_existing((cert_path, key_path), force)
    authority = read_authority(directory, ca_path, ca_key_path, passphrase_file)
    if not names and profile != "client":
        names = (common_name,)
    lifetime = timedelta(days=valid_for)
    certificate, key = issue_certificate(authority, common_name, names, profile, lifetime, key_type)
    losses = _dropped_attributes(cert_path, certificate, authority) if cert_path.exists() else []
    write_pair(cert_path, (certificate, *authority.intermediates), key_path, key, of_folder=True)
    for loss in losses:
        warn(f"{cert_path}: {loss}")
    show_one(
        output, {"certificate": str(cert_path), "key": str(key_path), **_certificate_fields(certificate)}
    )


def issue_certificate(
    authority: Authority,
    common_name: str,
    names: Sequence[str],
    profile: str,
    lifetime: timedelta,
    key_type: str = KEY_KINDS[0],
) -> tuple[x509.Certificate, bytes]:
    """Returns a new certificate, and its key in PEM. Raises CommandFailed."""
    try:
        wanted = tuple(dict.fromkeys(pki.alternative_name(text) for text in names))
        request = pki.CertificateRequest(pki.subject_name(common_name), wanted, profile, lifetime)
        key = pki.make_key(key_type)
        return pki.issue(request, key, authority, datetime.now(UTC)), pki.key_pem(key)
    except pki.PkiError as error:
        raise CommandFailed(str(error), "see `rivven tls issue --help`", Exit.USAGE) from None


@click.command("renew")
@click.argument("cert_path", type=click.Path(path_type=Path, dir_okay=False), metavar="CERT")
@_dir
@_ca
@_ca_key
@click.option(
    "--key",
    "key_path",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="The certificate's key, if it is not CERT with the extension .key.",
)
@click.option("--keep-key", is_flag=True, help="Keep the current key. Its file need not be on this machine.")
@click.option(
    "--key-type",
    type=click.Choice(KEY_KINDS, case_sensitive=False),
    help="The type of the new key, instead of the current type.",
)
@click.option(
    "--key-passphrase-file",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="The passphrase of the certificate's key, which also protects the new key.",
)
@click.option("--valid-for", type=DURATION_DAYS, help="From 24h to 397d, instead of the current lifetime.")
@click.option("--change-ca", is_flag=True, help="Renew a certificate that another CA has issued.")
@_passphrase
@output_option
def renew(
    cert_path: Path,
    directory: Path,
    ca_path: Path | None,
    ca_key_path: Path | None,
    key_path: Path | None,
    keep_key: bool,
    key_type: str | None,
    key_passphrase_file: Path | None,
    valid_for: float | None,
    change_ca: bool,
    passphrase_file: Path | None,
    output: str,
) -> None:
    """Replace a certificate and its key by new ones with the same names, usage, key type and lifetime.

    The certificate may have expired. A running broker loads the new pair without a restart. The old
    certificate stays valid until it expires or is revoked.
    """
    from rivven.tls.x509_names import general_name_text

    if keep_key and (key_path or key_type or key_passphrase_file):
        raise click.UsageError("--keep-key excludes --key, --key-type and --key-passphrase-file.")
    old = read_certificate(cert_path)
    refuse_combined_pem(cert_path)
    authority = read_authority(directory, ca_path, ca_key_path, passphrase_file)
    if not change_ca and not pki.issued_by(authority, old):
        raise CommandFailed(
            f"{cert_path} is from {old.issuer.rfc4514_string()}, and was not issued by this authority",
            "name its authority with --dir or --ca; --change-ca moves it to this one",
            Exit.REFUSED,
        )
    if pki.issued_by(authority, old):
        authority = authority.with_issuer_chain(read_intermediates(cert_path))
    lifetime = None if valid_for is None else timedelta(days=valid_for)
    try:
        key = None
        if not keep_key:
            key = pki.make_key(key_type) if key_type else pki.make_key_of_same_type(old.public_key())
        certificate = pki.renew(old, (key or old).public_key(), authority, datetime.now(UTC), lifetime)
    except pki.PkiError as error:
        raise CommandFailed(f"{cert_path}: {error}", "see `rivven tls renew --help`", Exit.USAGE) from None
    chain = (certificate, *authority.intermediates)
    files = {"certificate": str(cert_path)}
    if key is None:
        _check_reused_key(cert_path, old, certificate)
        write_certificates(cert_path, chain)
    else:
        key_path = key_path or cert_path.with_suffix(".key")
        passphrase = open_key(key_path, cert_path, key_passphrase_file)
        write_pair(cert_path, chain, key_path, pki.key_pem(key, passphrase), of_folder=True)
        files["key"] = str(key_path)
    names = [general_name_text(name) for name in pki.alternative_names(certificate)]
    show_one(output, {**files, **_certificate_fields(certificate), "names": names})


@click.command("crl")
@_dir
@_ca
@_ca_key
@click.option(
    "--out",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="The CRL file; by default DIR/ca.crl. Its existing entries are kept.",
)
@click.option(
    "--revoke",
    "certificates",
    multiple=True,
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="CERT",
    help="Revoke this certificate of the CA; repeatable.",
)
@click.option(
    "--reason",
    type=click.Choice(tuple(REASONS), case_sensitive=False),
    help="The reason, which the CRL publishes. It decides which tokens end: all for a compromise or "
    "without a reason, none for superseded, and otherwise the holder's own.",
)
@click.option(
    "--retire",
    "retired",
    multiple=True,
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="CA_CERT",
    help="Replace the CRL of this other CA in the file by its certificate; repeatable.",
)
@click.option(
    "--valid-for",
    default="30d",
    show_default=True,
    type=DURATION_DAYS,
    help="The time until the CRL expires. Sign it again before then.",
)
@_passphrase
@dry_run_option
@output_option
def crl(
    directory: Path,
    ca_path: Path | None,
    ca_key_path: Path | None,
    out: Path | None,
    certificates: tuple[Path, ...],
    reason: str | None,
    retired: tuple[Path, ...],
    valid_for: float,
    passphrase_file: Path | None,
    dry_run: bool,
    output: str,
) -> None:
    """Create the CA's certificate revocation list (CRL), or add certificates and sign it again.

    A CRL expires after --valid-for. By default, brokers reject every certificate of a CA whose CRL has
    expired.
    """

    from rivven.core.private_files import write_for_service
    from rivven.tls.crls import issuers_in

    if reason is not None and not certificates:
        raise click.UsageError("--reason can only be used with --revoke.")
    authority = read_authority(directory, ca_path, ca_key_path, passphrase_file)
    path, now = out or directory / "ca.crl", datetime.now(UTC)
    others, number, entries = _read_existing_crls(path, authority)
    issuers = issuers_in(path.read_bytes()) if path.exists() else []
    for file in retired:
        others, issuers = _retire(file, authority, others, issuers)
    effects = [
        f"{file}: {_add_entry(entries, _certificate_to_revoke(file, authority), reason, now)}"
        for file in certificates
    ]
    lifetime = timedelta(days=valid_for)
    try:
        made = pki.revocation_list(authority, entries, number + 1, now, lifetime)
    except pki.PkiError as error:
        raise CommandFailed(str(error), "", Exit.USAGE) from None
    facts = {
        "list": str(path),
        "number": number + 1,
        "revoked": len(entries),
        "next_update": format_time(now + lifetime),
    }
    if effects:
        facts["tokens"] = "; ".join(effects) if output == "table" else effects
    if dry_run:
        change = f"write {path} with {len(entries)} revoked certificates"
        report_dry_run(output, "; ".join([change, *effects]), facts)
        return
    try:
        write_for_service(path, _list_pem(*others, made) + pki.certificate_pem(*issuers), public=True)
    except OSError as error:
        raise CommandFailed(f"{path}: {why_failed(error)}", "", Exit.FAILED) from None
    show_one(output, facts)


def _add_entry(
    entries: list[x509.RevokedCertificate], certificate: x509.Certificate, reason: str | None, now: datetime
) -> str:
    """Lists a certificate in `entries`, and says which tokens end.

    One that is listed already gets the new reason only if that ends more, as when a superseded key is stolen.
    """
    from rivven.tls.crls import tokens_ended_by

    new = pki.revoked_entry(certificate, _revocation_reason(reason), now)
    earlier = [entry for entry in entries if entry.serial_number == certificate.serial_number]
    ended, before = tokens_ended_by(new), max(map(tokens_ended_by, earlier), default=None)
    if before is not None and (reason is None or ended <= before):
        return f"it keeps its earlier entry, by which {_effect_on_tokens(certificate, before)}"
    entries[:] = [entry for entry in entries if entry.serial_number != certificate.serial_number]
    since = min((entry.revocation_date_utc for entry in earlier), default=now)
    entries.append(pki.revoked_entry(certificate, _revocation_reason(reason), since))
    return _effect_on_tokens(certificate, ended)


def _effect_on_tokens(certificate: x509.Certificate, ended: int) -> str:
    from rivven.tls.crls import TokensEnded

    is_authority = pki.is_authority(certificate)
    if ended == TokensEnded.ALL and is_authority:
        return "all tokens of this CA's certificates are revoked for good, unless a valid CA has its name"
    if ended == TokensEnded.ALL:
        return "all tokens that are tied to it are revoked for good, also those made for others"
    if ended == TokensEnded.OWN and not is_authority:
        return "its holder's own tokens are revoked for good, and those made for others stay"
    return "no token is revoked"


def _dropped_attributes(cert_path: Path, new: x509.Certificate, authority: Authority) -> list[str]:
    """What the certificate in `cert_path` has and `new` lacks. Raises CommandFailed if it is the CA's."""
    from rivven.tls.x509_names import general_name_text

    try:
        old = read_certificate(cert_path)
    except CommandFailed:
        return ["the certificate that was there could not be read, so its names are unknown"]
    if old in authority.chain:
        raise CommandFailed(
            f"{cert_path} is the authority's certificate", "give another --name", Exit.REFUSED
        )
    has = {_normalize_name(name) for name in pki.alternative_names(new)}
    lost = [
        f"the name {general_name_text(name)}"
        for name in pki.alternative_names(old)
        if _normalize_name(name) not in has
    ]
    if old.subject != new.subject:
        lost.append(f"the subject {old.subject.rfc4514_string()}")
    lost += [f"the usage as a {usage}" for usage in _usages(old) if usage not in _usages(new)]
    return [f"{what} is dropped; `rivven tls renew` would have kept it" for what in lost]


def _normalize_name(name: x509.GeneralName) -> x509.GeneralName:
    return (
        x509.DNSName(name.value.lower()) if isinstance(name, x509.DNSName) and name.value.isascii() else name
    )


def _usages(certificate: x509.Certificate) -> list[str]:
    """Whether it is for a server, a client, or both. Without extendedKeyUsage it is for both."""
    usages = ["server", "client"]
    try:
        purposes = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return usages
    return [usage for usage in usages if pki.PROFILES[usage][0] in purposes]


def _check_reused_key(cert_path: Path, old: x509.Certificate, new: x509.Certificate) -> None:
    """The library writes an RSA-PSS key as plain RSA, and OpenSSL would then not find the two a pair."""
    if old.public_key_algorithm_oid != new.public_key_algorithm_oid:
        raise CommandFailed(
            f"{cert_path}: its kind of key cannot be kept", "leave out --keep-key", Exit.USAGE
        )


def _read_existing_crls(
    path: Path, authority: Authority
) -> tuple[list[x509.CertificateRevocationList], int, list[x509.RevokedCertificate]]:
    """Reads a CRL file, if any. Returns other issuers' CRLs, and this authority's CRL number and entries.

    A CRL with this authority's name but another signature is refused, since replacing it would drop its
    entries.
    """

    from rivven.tls.inspection import CertificateFileError, revocation_lists_in

    if not path.exists():
        return [], 0, []
    try:
        found = revocation_lists_in(path)
    except CertificateFileError as error:
        raise CommandFailed(str(error), "", Exit.CONFIG) from None
    others, number, entries = [], 0, []
    for crl in found:
        if crl.issuer != authority.certificate.subject:
            others.append(crl)
        elif not crl.is_signature_valid(authority.key.public_key()):
            name = authority.certificate.subject.rfc4514_string()
            raise CommandFailed(
                f"{path}: its revocation list was signed with another key of {name}",
                "name another file with --out",
                Exit.CONFIG,
            )
        else:
            entries += list(crl)
            try:
                number = crl.extensions.get_extension_for_class(x509.CRLNumber).value.crl_number
            except x509.ExtensionNotFound:
                number = 0
    return others, number, entries


def _retire(
    file: Path,
    authority: Authority,
    lists: list[x509.CertificateRevocationList],
    issuers: list[x509.Certificate],
) -> tuple[list[x509.CertificateRevocationList], list[x509.Certificate]]:
    """Returns a file's other lists and its certificates once the CA in `file` is retired. By the certificate,
    a broker that has never been sent it can see that the list is no longer needed."""
    from rivven.tls.x509_signatures import is_crl_issued_by

    retired = read_certificate(file)
    if retired.public_key() == authority.key.public_key():
        raise CommandFailed(f"{file}: an authority cannot retire its own list", "", Exit.REFUSED)
    kept = [crl for crl in lists if not is_crl_issued_by(crl, retired)]
    if not pki.is_authority(retired) and len(kept) == len(lists):
        raise CommandFailed(f"{file}: is not the certificate of an authority", "", Exit.REFUSED)
    return kept, list(dict.fromkeys([*issuers, retired]))


def _certificate_to_revoke(file: Path, authority: Authority) -> x509.Certificate:

    from rivven_cli.pem import certificate_in

    try:
        certificate = x509.load_der_x509_certificate(certificate_in(file))
    except ValueError, x509.InvalidVersion:
        raise CommandFailed(f"{file}: holds a damaged certificate", "", Exit.CONFIG) from None
    if not pki.issued_by(authority, certificate):
        raise CommandFailed(f"{file}: was not issued by this authority", "", Exit.REFUSED)
    return certificate


def _revocation_reason(word: str | None) -> x509.ReasonFlags | None:

    return None if word is None else x509.ReasonFlags[REASONS[word]]


def _list_pem(*lists: x509.CertificateRevocationList) -> bytes:

    return b"".join(crl.public_bytes(Encoding.PEM) for crl in lists)


def _certificate_fields(certificate: x509.Certificate) -> dict[str, object]:
    return {
        "subject": certificate.subject.rfc4514_string(),
        "serial": f"{certificate.serial_number:x}",
        "not_after": format_time(certificate.not_valid_after_utc),
    }
