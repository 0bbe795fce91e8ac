"""The runbooks of docs/operate/cluster-certificates.md, typed as the page has them."""

from __future__ import annotations

import shlex
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest

from rivven.tls import pki
from tests.cluster.machines import SERVE, Site, section, until
from tests.cluster.rounds import Rounds
from tests.dev.runbook import Operator
from tests.dev.transcript import is_transcript, run_transcript

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.timeout(900)]

NODES = (1, 2, 3)

REMOTE_COMMANDS = """
rivven() {{ command rivven --command-config {profile} "$@"; }}
node_of() {{ echo "$1" | sed 's/^broker-\\([0-9]\\).*/\\1/'; }}
scp() {{
  for target; do :; done
  sources=$(printf '%s\\n' "$@" | sed '$d')
  cp $sources {machines}/$(node_of $target)/etc/tls/${{target##*/}}
}}
ssh() {{
  test "$2 $3 $4" = "systemctl reload rivven"
  rivven server reload --pid $(echo {pids} | cut -d ' ' -f $(node_of $1))
}}
"""
"""`scp` copies into a machine's directory, and `ssh` runs what the unit's reload runs."""


def types(site, desk, script):
    if is_transcript(script):
        return run_transcript(script, lambda commands: types(site, desk, commands))
    pids = " ".join(str(site.processes[node].pid) for node in NODES)
    places = {"profile": shlex.quote(str(site.profile)), "machines": shlex.quote(str(site.directory))}
    return desk.types(REMOTE_COMMANDS.format(pids=pids, **places) + script)


def restart_all_at_once(site):
    with ThreadPoolExecutor(len(NODES)) as threads:
        list(threads.map(lambda node: site.types(f"systemctl stop rivven # on {node}"), NODES))
        list(threads.map(lambda node: site.types(f"{SERVE} # on {node}"), NODES))
    site.types("rivven cluster status --wait")


def shorten(site, desk, node, seconds):
    """Give a node, and the copy at the authority's machine, a certificate that ends in a moment."""
    files = desk.directory / "nodes"
    authority = pki.load_authority((files / "ca.crt").read_bytes(), (files / "ca.key").read_bytes(), None)
    copy = desk.directory / f"node-{node}/node.crt"
    old = pki.x509.load_pem_x509_certificate(copy.read_bytes())
    issued = datetime.now(UTC) - timedelta(days=1, seconds=-seconds)
    short = pki.renew(old, old.public_key(), authority, issued, timedelta(days=1))
    for path in (copy, site.machines[node].etc / "tls/node.crt"):
        path.write_bytes(pki.certificate_pem(short))
    return short.not_valid_after_utc


def recover_from_expiry(site, desk):
    replace, start = section("Recover from expired certificates")
    before = {node: len(site.machines[node].tail(0)) for node in NODES}
    site.types("systemctl stop rivven # on 3")
    ends = [shorten(site, desk, node, 10) for node in NODES]
    for node in (1, 2):
        until(lambda node=node: "has expired (" in site.machines[node].tail(0)[before[node] :])
    until(lambda: datetime.now(UTC) > max(ends))
    types(site, desk, replace)
    site.types(start)


def test_node_certificates_are_issued_renewed_and_moved_to_another_authority(tmp_path):
    with Site(tmp_path) as site:
        desk = Operator(tmp_path / "desk")
        site.found()
        issue, inspect, settings = section("Give the nodes certificates")
        types(site, desk, issue)
        types(site, desk, inspect)
        site.configure(settings)
        restart_all_at_once(site)
        site.check_records()

        renew, show_expiry = section("Renew the nodes' certificates")
        for number in Rounds(site):
            types(site, desk, renew)
            if number == 1:  # Later renewals keep the lifetime of one day that `shorten` gives.
                types(site, desk, show_expiry)
            site.write()
            recover_from_expiry(site, desk)
            former = (desk.directory / "nodes/ca.crt").read_text()
            for step in section("Rotate the nodes' CA"):
                types(site, desk, step)
                site.write()
            types(site, desk, renew)
            for node in NODES:
                assert former not in (site.machines[node].etc / "tls/nodes-ca.crt").read_text()
                inspected = site.types(f"rivven tls inspect /etc/rivven/tls/node.crt # on {node}")
                assert "CN=Example nodes 2" in inspected
