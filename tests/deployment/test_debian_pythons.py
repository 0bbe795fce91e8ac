"""Debian 13 gets its Python as the production page says, and then runs Rivven without a compiler."""

import shutil

import pytest

from tests.architecture.source import ROOT
from tests.deployment.chroot import get_python, run_online
from tests.deployment.images import QUICK_AND_SMALL
from tests.deployment.programs import required, run
from tests.deployment.real_host.disk import SOURCE, copy_checkout
from tests.deployment.root_sandbox import needs_root
from tests.dev.runbook import blocks

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(1800), needs_root]

TAKE_A_RECORD = """
until rivven topic create orders >/dev/null; do kill -0 $!; sleep 2; done
rivven produce orders tea >/dev/null
rivven consume orders --from-beginning --count 1
"""
"""For a development broker that is starting in the background."""


@pytest.fixture
def debian(tmp_path):
    root = tmp_path / "root"
    packages = "--include=ca-certificates,make"
    run(required("mmdebstrap"), "--variant=apt", packages, *QUICK_AND_SMALL, "trixie", root)
    copy_checkout(root / SOURCE.lstrip("/"))
    yield root
    shutil.rmtree(root)


def test_python_of_the_page_trusts_the_systems_cas_and_serves_a_user_without_a_home(debian):
    get_python(debian)
    [(_, install)] = blocks(ROOT / "docs/start/production.md", "Install")
    run_online(debian, f"cd {SOURCE}\n{install}")
    [_, (_, update)] = blocks(ROOT / "docs/start/production.md", "Get Python")
    run_online(debian, f"umask 077\n{update}")
    trusted = "import os, ssl; print(os.path.realpath(ssl.get_default_verify_paths().openssl_cafile))"
    assert run_online(debian, f"/opt/rivven/bin/python -c '{trusted}'").startswith("/etc/ssl/")

    shutil.rmtree(debian / "root")
    script = f"mkdir /tmp/work; cd /tmp/work; rivven server --dev >&2 &\n{TAKE_A_RECORD}"
    (debian / "script").write_text(script)
    (debian / "script").chmod(0o644)
    assert run_online(debian, "setpriv --reuid 999 --regid 999 --clear-groups sh -e /script") == "tea\n"


def test_make_run_takes_3_15_as_the_only_python_and_make_test_names_what_it_lacks(debian):
    get_python(debian, "3.15")
    (debian / "usr/local/bin/python3").symlink_to("python3.15")
    script = f"cd {SOURCE}; PATH=$PWD/.venv/bin:$PATH; make run >&2 &\n{TAKE_A_RECORD}"
    assert run_online(debian, script) == "tea\n"
    assert (debian / SOURCE.lstrip("/") / ".venv/lib/python3.15").is_dir()

    reason, from_make = run_online(debian, f"cd {SOURCE}; ! make test 2>&1").splitlines()
    assert "lz4 has no wheel for Python 3.15" in reason and from_make.startswith("make:")
