"""What `make dist` leaves: files that install, their checksums, and their bills of materials."""

import hashlib
import json
import subprocess
import sys

import pytest

from tests.architecture.source import ROOT
from tools.environment import has_cargo


@pytest.mark.nightly
@pytest.mark.timeout(900)
def test_every_file_has_a_bill_of_materials_that_agrees_with_the_lock(tmp_path):
    subprocess.run([sys.executable, ROOT / "tools/dist.py", tmp_path], check=True)
    subprocess.run(["sha256sum", "--check", "--quiet", "SHA256SUMS"], cwd=tmp_path, check=True)
    if has_cargo():
        [engine] = tmp_path.glob("rivven_raft-*.whl.cdx.json")
        assert "raft" in {crate["name"] for crate in json.loads(engine.read_text())["components"]}
    lock = (ROOT / "requirements.lock").read_text()
    for name in ("rivven_broker", "rivven_client"):
        for ending in ("-py3-none-any.whl", ".tar.gz"):
            [file] = tmp_path.glob(f"{name}-*{ending}")
            bill = json.loads((tmp_path / f"{file.name}.cdx.json").read_text())
            [own] = bill["metadata"]["component"]["hashes"]
            assert own["content"] == hashlib.sha256(file.read_bytes()).hexdigest()
            for component in bill["components"]:
                assert f"\n{component['name']}=={component['version']} " in lock
                assert component["hashes"][0]["content"] in lock
            names = {component["name"] for component in bill["components"]}
            assert "confluent-kafka" in names
            assert ("fastapi" in names) == (name == "rivven_broker")
