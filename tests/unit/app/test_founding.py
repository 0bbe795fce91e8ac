"""The rule by which a node founds a cluster, and the states of its record."""

import json
from uuid import UUID

import pytest

from rivven.app.founding import Founds, check_record, record_cluster, refuse_to_found_again, when_empty
from rivven.config.load import validate
from rivven.config.rehearsal import MARK_NAME
from rivven.core.start_failures import StartFailed

ID, OWN, OTHER = "A" * 22, "127.0.0.1:9393", "127.0.0.1:9394"


def config_in(directory, record="cluster-id", **cluster):
    settings = {
        "insecure": True,
        "data_dir": str(directory / "data"),
        "node": {"cluster_id_file": str(directory / record)},
        "listeners": [{"name": "one", "bind": "127.0.0.1:0", "protocol": "plaintext"}],
    }
    return validate(
        settings | ({"cluster": {"listener": {"bind": OWN}, **cluster}} if cluster else {}), "test"
    )


@pytest.mark.parametrize(
    ("cluster", "at_first", "can_ask"),
    [
        ({}, Founds.AT_ONCE, False),
        ({"join": []}, Founds.AT_ONCE, False),
        ({"join": [OWN], "found": True}, Founds.IF_ALL_ARE_EMPTY, False),
        ({"join": [OWN, OTHER], "found": True}, Founds.IF_ALL_ARE_EMPTY, True),
        ({"join": [OTHER, OWN], "found": True}, Founds.NEVER, True),
        ({"join": [OWN, OTHER]}, Founds.NEVER, True),
    ],
)
def test_recorded_node_never_founds_and_refuses_if_it_has_nobody_to_ask(tmp_path, cluster, at_first, can_ask):
    config = config_in(tmp_path, **cluster)
    check_record(config)
    assert when_empty(config) is at_first
    record_cluster(config, ID)
    assert when_empty(config) is Founds.NEVER
    with pytest.raises(StartFailed, match="holds no metadata"):
        refuse_to_found_again(config)
    if can_ask:
        check_record(config)
    else:
        with pytest.raises(StartFailed, match="holds no metadata"):
            check_record(config)


def test_identity_alone_does_not_let_a_single_node_begin_anew(tmp_path):
    config = config_in(tmp_path)
    record_cluster(config, ID)
    config.data_dir.mkdir()
    identity = {"format": 1, "cluster_id": ID, "node_id": 1, "directory_id": str(UUID(int=1))}
    (config.data_dir / "identity.json").write_text(json.dumps(identity))
    with pytest.raises(StartFailed, match="holds no metadata"):
        check_record(config)
    (config.data_dir / "metadata.journal").touch()
    check_record(config)


def test_record_is_never_replaced(tmp_path):
    config = config_in(tmp_path)
    record_cluster(config, ID)
    with pytest.raises(StartFailed, match=f"belongs to {ID}"):
        record_cluster(config, "B" * 22)
    assert config.node.cluster_id_file.read_text() == f"{ID}\n"


def test_record_on_a_missing_volume_or_beside_the_data_is_refused(tmp_path):
    (tmp_path / "link").symlink_to(tmp_path / "volume/cluster-id")
    with pytest.raises(StartFailed, match="link to a missing file"):
        check_record(config_in(tmp_path, "link"))
    with pytest.raises(StartFailed, match="lost with the data directory"):
        check_record(config_in(tmp_path, "data/cluster-id"))


def test_rehearsal_has_no_record(tmp_path):
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / MARK_NAME).write_text("{}")
    assert config_in(tmp_path).node.cluster_id_file is None
