"""A single node with `node.cluster_id_file` never begins anew by itself."""

import shutil

import pytest

from rivven.core.start_failures import ExitCode
from tests.shipped.broker import ShippedBroker
from tests.shipped.command import RIVVEN, execute
from tests.shipped.restarts import checked, reasons

pytestmark = pytest.mark.slow


@pytest.fixture
def record(tmp_path):
    (tmp_path / "etc").mkdir()
    return tmp_path / "etc/cluster-id"


@pytest.fixture
def node(tmp_path, record):
    with ShippedBroker(tmp_path / "node", extra={"node": {"cluster_id_file": str(record)}}) as node:
        yield node


def refusals(node, code):
    """Returns what the start says, after seeing that `config check` says it too."""
    started = execute([RIVVEN, "server", "--config", node.config_path])
    assert started.returncode == code, started.stderr
    check = execute([RIVVEN, "config", "check", node.config_path])
    assert check.returncode != 0
    assert "cluster-id" in check.stdout + check.stderr
    return started.stderr


def test_empty_data_directory_is_refused_until_the_record_is_deleted(node, record):
    cluster_id = node.ready["cluster_id"]
    assert record.read_text() == f"{cluster_id}\n"
    node.kill()
    shutil.rmtree(node.data)
    assert "rivven cluster restore" in refusals(node, ExitCode.DATA_DIRECTORY)
    made = execute([RIVVEN, "server", "init", "--config", node.config_path, "--admin", "admin"])
    assert made.returncode == ExitCode.DATA_DIRECTORY
    assert not node.data.exists()

    record.unlink()
    node.init()
    node.start()
    assert record.read_text().strip() == node.ready["cluster_id"] != cluster_id


def test_start_after_a_crash_before_the_record_writes_it(node, record):
    cluster_id = node.ready["cluster_id"]
    node.kill()
    record.rename(record.with_name(".cluster-id.new"))
    node.start()
    assert [path.read_text().strip() for path in record.parent.iterdir()] == [cluster_id]


@pytest.mark.parametrize(
    ("content", "words", "code"),
    [
        ("", "does not hold", ExitCode.CONFIG),
        ("B" * 22, "belongs to " + "B" * 22, ExitCode.DATA_DIRECTORY),
        (None, "cannot be written", ExitCode.CONFIG),
    ],
    ids=["damaged", "of another cluster", "not writable"],
)
def test_restart_check_objects_to_what_the_start_refuses(node, record, content, words, code):
    if content is None:
        shutil.rmtree(record.parent)
    else:
        record.write_text(content)
    assert words in reasons(checked(node, ExitCode.CLUSTER)[1])
    assert node.stop() == 0
    assert words in refusals(node, code)
    assert content is None or record.read_text() == content
