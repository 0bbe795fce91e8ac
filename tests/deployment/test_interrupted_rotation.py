"""The changelog finds and finishes a rotation of the secret whose reloads have failed, as 0.8.0's do."""

import re

import pytest

from tests.architecture.source import ROOT
from tests.deployment.desk_commands import eventually, install, refused
from tests.deployment.root_sandbox import DESK, HOSTS, Sandbox, install_lines, needs_root

pytestmark = [pytest.mark.nightly, pytest.mark.cluster, pytest.mark.timeout(1500), needs_root]

NODES = dict(enumerate(HOSTS[:3], start=1))
DROP_INS = "/etc/systemd/system/rivven.service.d"
ROTATE = "rivven setup --rotate-secret"
IS_UNFINISHED = 'rivven cluster status | grep -E "ROTATION_UNFINISHED|SECRETS_DIFFER"'


def install_on(sandbox, *nodes):
    for node in nodes:
        sandbox.run(DESK, install(node, NODES[node]))


def fail_to_reload_first_node(sandbox):
    drop_in = f"{DROP_INS}/fail.conf"
    settings = r"[Service]\nExecReload=\nExecReload=/bin/false\n"
    sandbox.run(NODES[1], f"mkdir -p {DROP_INS}; printf '{settings}' > {drop_in}; systemctl daemon-reload")
    assert "reload" in refused(sandbox, install(1, NODES[1]))
    sandbox.run(NODES[1], f"rm {drop_in}; systemctl daemon-reload")
    sandbox.run(NODES[1], "systemctl restart rivven")  # As the upgrade does.


def unused_secret_files(sandbox, host):
    page = (ROOT / "CHANGELOG.md").read_text()
    [command] = re.findall(r"`(sudo sh -c 'grep secret:.*?)`", page)
    setting, *files = sandbox.run(host, command).splitlines()
    return [file for file in files if file not in setting]


def test_rotation_with_failed_reloads_is_found_and_finished(tmp_path):
    with Sandbox(tmp_path) as sandbox:
        sandbox.run(DESK, f"{install_lines()}\nrivven setup {' '.join(NODES.values())} --use")
        install_on(sandbox, *NODES)
        sandbox.run(DESK, "rivven cluster status --wait --nodes 3 --within 120s\nrm -r rivven-setup/node-*")
        former = sandbox.run(NODES[1], "cat /etc/rivven/secret-*").strip()

        assert "step 1" in sandbox.run(DESK, ROTATE)
        fail_to_reload_first_node(sandbox)
        sandbox.run(DESK, eventually(IS_UNFINISHED))
        assert "step 1" in sandbox.run(DESK, ROTATE)
        install_on(sandbox, 2, 3)
        assert "step 2" in sandbox.run(DESK, ROTATE)
        install_on(sandbox, *NODES)

        assert "step 3" in sandbox.run(DESK, ROTATE)
        install_on(sandbox, 2, 3)
        fail_to_reload_first_node(sandbox)
        sandbox.run(DESK, eventually(f"! {IS_UNFINISHED}"))
        assert "is complete" in sandbox.run(DESK, ROTATE)

        [left_behind] = unused_secret_files(sandbox, NODES[1])
        assert sandbox.run(NODES[1], f"cat {left_behind}").strip() == former
        assert unused_secret_files(sandbox, NODES[2]) == []
        sandbox.run(NODES[1], f"rm {left_behind}; systemctl restart rivven")
