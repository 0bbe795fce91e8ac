"""No node that would ignore share.jobs.masked can be in a cluster that has accepted it."""

import pytest

from rivven.cluster.metadata.commands import ConfigChange, ConfigOperation
from rivven.cluster.metadata.group_configs import MASKED_JOBS, AlterGroupConfigs
from rivven.cluster.metadata.nodes import UpgradeCluster
from rivven.errors import RivvenError
from tests.unit.cluster.metadata.controller import Controller


def refuse_masked_jobs(level):
    cluster = Controller(1)
    cluster.register(1, levels=(1, level))
    cluster.do(UpgradeCluster())
    change = ConfigChange(name=MASKED_JOBS, operation=ConfigOperation.SET, value="refuse")
    cluster.do(AlterGroupConfigs("workers", (change,)))


def test_setting_is_refused_at_the_last_level_of_release_0_5_and_accepted_at_the_next():
    with pytest.raises(RivvenError, match=f"groups with {MASKED_JOBS} need cluster level 10"):
        refuse_masked_jobs(9)
    refuse_masked_jobs(10)
