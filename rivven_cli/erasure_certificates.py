"""Saves the erasure certificate that a broker has answered with."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import report_done


def require_unused_path(target: Path) -> Path:
    """Returns the path `target` for an erasure certificate, or raises CommandFailed if that file exists.

    Call this before erasing anything.
    """
    if target.exists():
        raise CommandFailed(f"{target} exists already", "name another file with --certificate", Exit.EXISTS)
    return target


def save_certificate(
    output: str,
    certificate: dict[str, Any],
    target: Path,
    happened: str,
    about: dict[str, str],
    fetch: Callable[[str], dict[str, Any]] | None = None,
) -> None:
    """Writes the erasure certificate to `target`, and prints its state and what it does not cover yet.

    `fetch` gets the certificates of deleted topics that were shredded with it, which are written beside it.
    """
    write_certificate(target, certificate)
    state = certificate["state"]
    until = f" until {certificate['pending_until']}" if certificate["pending_until"] else ""
    facts = {**about, "state": state, "pending_until": certificate["pending_until"]}
    facts |= {"certificate_id": certificate["certificate_id"], "certificate": str(target)}
    facts |= {name: certificate[name] for name in ("waiting_for", "not_covered") if name in certificate}
    lines = [f"{happened}: {state}{until}; the certificate is {target}"]
    lines += [
        f"it waits for node {node}: see `rivven keys certificates`" for node in facts.get("waiting_for", ())
    ]
    lines += [f"it does not cover the former replica of node {node}" for node in facts.get("not_covered", ())]
    more_lines, more_facts = describe_keks_left(certificate)
    lines += more_lines
    facts |= more_facts
    for other_id in certificate.get("shredded_with", ()):
        assert fetch is not None
        other, file = fetch(other_id), target.with_name(f"{target.stem[:200]}.{other_id}.json")
        write_certificate(file, other)
        facts.setdefault("shredded_with", []).append({"certificate_id": other_id, "certificate": str(file)})
        plain = ", with plaintext history" if other["plaintext_history"] else ""
        lines.append(f"a deleted one is shredded too{plain}: {other['state']}; its certificate is {file}")
    if topics := certificate.get("dead_letter_topics"):
        facts["dead_letter_topics"] = topics
        lines.append(f"these dead-letter topics may hold copies, and are not shredded: {', '.join(topics)}")
    report_done(output, lines, facts)


def describe_keks_left(certificate: dict[str, Any]) -> tuple[list[str], dict[str, Any]]:
    """Returns the lines and facts about the KEKs that the operator must destroy to complete the erasure."""
    lines = []
    facts: dict[str, Any] = {}
    for former in certificate.get("former_keks", ()):
        facts.setdefault("former_keks", []).append(former)
        provider = f"any copy of {former['provider']}" if former["lost"] else former["provider"]
        node = f" of node {former['node']}" if "node" in former else ""
        lines.append(
            f"older backups{node} still open with {provider}: destroy"
            f" {', '.join(former['key_ids']) or 'the keys'} there yourself, unless that is done"
        )
    if other_keks := (certificate.get("remote") or {}).get("other_keks"):
        facts["other_keks"] = other_keks
        lines.append(
            "earlier uploads to the bucket still open with keys of former nodes: destroy"
            f" {', '.join(other_keks)} yourself, unless that is done"
        )
    return lines, facts


def write_certificate(file: Path, content: dict[str, Any]) -> None:
    import json

    try:
        with file.open("x", encoding="ascii") as opened:
            json.dump(content, opened, indent=2, sort_keys=True)
            opened.write("\n")
    except OSError as error:
        raise CommandFailed(
            f"{file}: {error.strerror}", "the broker keeps the certificate: rivven keys certificates"
        ) from None
