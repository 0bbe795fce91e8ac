"""Generated histories of a broker that backs up to moto. `history` says what they must show."""

from contextlib import closing

import pytest

from tests.generated.backup.application import GROUP
from tests.generated.backup.bucket import Bucket
from tests.generated.backup.history import BackupHistory
from tests.generated.driver import play
from tests.seeds import seeds
from tests.shipped.kms import MotoServer

pytestmark = pytest.mark.timeout(900)

SEEDS = seeds(6)
STEPS = 12
CHOSEN_STEPS = {
    "change_default": 2,  # In the file, with a restart.
    "change_schema": 7,
    "create_again": 1,  # The pipeline's input.
    "write": 1,
    "write_in_transaction": 1,
    "wait_for_uploads": 0,  # A piece that is deleted before its head lists it could escape one check.
    "expire_objects": 31,  # All pieces, of which those of the archive are on no disk.
    "rehearse": 1,
    "leave_transaction_open": 1,
    "bill": 1,
    "lose_rights": 31,  # Only for the stock, so that the pipeline's offsets are still uploaded.
    "wait_for_offsets": 0,
}
"""The history of CI, which has time for only one. Each step has the seed of its choices."""


@pytest.fixture(scope="module")
def s3(tmp_path_factory):
    with MotoServer(tmp_path_factory.mktemp("moto")) as moto, closing(moto.client("s3")) as client:
        yield client


@pytest.mark.slow
def test_restore_keeps_the_promise_after_a_history_with_most_kinds_of_steps(s3, tmp_path):
    history = BackupHistory(tmp_path, Bucket(s3, "logs"), with_mishaps=True)
    with history.node:
        history.begin()
        for name, choices in CHOSEN_STEPS.items():
            history.random.seed(choices)
            getattr(history, name)()
            history.check()
        history.finish()
    assert {each["group"] for each in history.moved_groups} == {GROUP}, "the history must need a move"


@pytest.mark.nightly
@pytest.mark.parametrize("seed", SEEDS)
def test_restore_keeps_the_promise_of_the_status(s3, tmp_path, seed):
    history = BackupHistory(tmp_path, Bucket(s3, f"logs-{seed}"), with_mishaps=seed % 3 != 2)
    with history.node:
        history.begin()
        play(history, seed, STEPS)
