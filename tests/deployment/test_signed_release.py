"""`make sign`, and the manual's check with the real cosign. Everything runs without a network."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from tests.architecture.source import ROOT
from tests.deployment.programs import program, required

pytestmark = pytest.mark.slow

PAGE = (ROOT / "docs/reference/packages.md").read_text()
RELEASES = (ROOT / "docs/internals/releases.md").read_text()
[CHECK] = re.findall(r"^    (cosign verify-blob .*\n.*)", PAGE, re.MULTILINE)
[MAKE_KEY] = re.findall(r"^    (openssl genpkey .*release\.key.*\n.*)", RELEASES, re.MULTILINE)
SIGN = f'make -C "{ROOT}" sign DIST="$PWD" KEY="$PWD/release.key"'
KEYS = {
    "openssl": MAKE_KEY,
    "cosign": "cosign generate-key-pair --output-key-prefix release",
}


@pytest.fixture
def shell(tmp_path):
    path = f"{Path(program('cosign')).parent}:{os.environ['PATH']}"
    environment = {"PATH": path, "HOME": str(tmp_path), "COSIGN_PASSWORD": "of the test"}

    def shell(script):
        command = [required("bwrap"), "--dev-bind", "/", "/", "--unshare-net", "sh", "-ec", script]
        return subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
        )

    assert shell("echo wheel > rivven.whl; sha256sum rivven.whl > SHA256SUMS").returncode == 0
    return shell


@pytest.mark.parametrize("tool", KEYS)
@pytest.mark.nightly_variants
def test_documented_signature_check_passes_only_for_signed_release_files(shell, tool):
    done = shell(f"{KEYS[tool]}\n{SIGN}\n{CHECK}")
    assert done.returncode == 0 and "Verified OK" in done.stderr and "rivven.whl: OK" in done.stdout, done
    assert "TUF" not in done.stderr
    altered = shell(f"echo other > rivven.whl\n{CHECK}")
    assert altered.returncode != 0 and "rivven.whl: FAILED" in altered.stdout
    assert "does not agree" in shell(SIGN).stderr
    forged = shell(f"sha256sum rivven.whl > SHA256SUMS\n{CHECK}")
    assert forged.returncode != 0 and "invalid signature" in forged.stderr


def test_make_sign_writes_nothing_without_a_key_or_checksums(shell, tmp_path):
    for script, said in (
        (SIGN, "make sign KEY=PATH"),
        (f"echo nonsense > release.key; {SIGN}", "cannot sign"),
        (f"rm SHA256SUMS; {SIGN}", "run make dist first"),
    ):
        done = shell(script)
        assert done.returncode != 0 and said in done.stderr
    assert not (tmp_path / "SHA256SUMS.sig").exists()
