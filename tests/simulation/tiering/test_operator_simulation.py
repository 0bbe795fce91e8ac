"""Whatever copies of a cluster an operator starts, older state never replaces or deletes newer."""

from __future__ import annotations

import math
import re

import pytest

from rivven.cluster.metadata.bucket_fencing_token import BucketFence
from rivven.features.tiered_storage import bucket_fencing
from rivven.features.tiered_storage.backup.status_and_verify import RemoteInspection
from rivven.features.tiered_storage.bucket_fencing import Fence
from rivven.remote.store import BucketChange, RemoteStore
from tests.seeds import seeds
from tests.simulation.tiering.operating import Operator

SEEDS = seeds(3)


@pytest.fixture(autouse=True)
def _no_real_threads(monkeypatch):
    async def at_once(function, *arguments):
        return function(*arguments)

    monkeypatch.setattr("asyncio.to_thread", at_once)
    monkeypatch.setattr("rivven.remote.manifest_writer.DELETE_DELAY_SECONDS", 2)
    monkeypatch.setattr("rivven.features.tiered_storage.service.RETRY_SECONDS_MAX", 1)


@pytest.mark.nightly_variants
@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_starting_old_copies_of_a_cluster_never_loses_a_record_already_uploaded_to_the_bucket(seed):
    Operator(seed).run()


@pytest.mark.nightly
def test_followers_learn_of_a_bucket_upload_whose_answer_was_lost():
    Operator(551828002).run()


async def _nothing(*_):
    pass


async def _always(*_):
    return True


def _counted_as(kind, other, permit=Fence.permit):
    return lambda own, change: permit(own, other if change is kind else change)


def _in_one_place(own, store, metadata, _place, make=Fence.__init__):
    make(own, store, metadata, "here")


OLDER, FENCED, MISSING = "older state", "rightful copy was fenced|from its running original", "is missing"
WITHOUT_A_RULE = {
    "an unknown token shuts the fence": (BucketFence, "knows", lambda *_: True, f"{OLDER}|{FENCED}|says why"),
    "the previous token is known": (
        BucketFence,
        "knows",
        lambda own, token: token == own.newest.token,
        FENCED,
    ),
    "a node that starts waits for an answer": (bucket_fencing, "ANSWER_SECONDS", 0, FENCED),
    "a running node answers": (bucket_fencing, "POLL_SECONDS", 1000, FENCED),
    "only the same directory need not wait": (Fence, "__init__", _in_one_place, FENCED),
    "uploads bring a new token": (Fence, "_fence_after_changes", _nothing, OLDER),
    "a new token comes before the metadata": (
        Fence,
        "permit",
        _counted_as(BucketChange.BACKUP, BucketChange.HEAD),
        OLDER,
    ),
    "a new token comes before a heartbeat": (
        Fence,
        "permit",
        _counted_as(BucketChange.HEARTBEAT, BucketChange.PIECE),
        OLDER,
    ),
    "a confirmation expires": (bucket_fencing, "LEASE_SECONDS", math.inf, OLDER),
    "every change passes the fence": (RemoteStore, "_permit", _nothing, OLDER),
    "a fenced copy vouches for nothing": (RemoteInspection, "_owns_backup", _always, MISSING),
}
"""What to replace, and the complaint that must follow."""


@pytest.mark.slow
@pytest.mark.nightly_variants
@pytest.mark.parametrize("rule", WITHOUT_A_RULE)
def test_bucket_operator_simulation_detects_each_disabled_safety_rule(monkeypatch, rule):
    *switch, complaint = WITHOUT_A_RULE[rule]
    monkeypatch.setattr(*switch)
    others = []
    for seed in range(80):
        try:
            Operator(4 * (seed // 2) + seed % 2).run()  # Single nodes are enough, and are quicker.
        except AssertionError as error:
            if re.search(complaint, str(error)):
                return
            others.append(str(error))  # In this history, another check has met the harm first.
    pytest.fail(f"no history ends in {complaint!r}; the other complaints are {others}")
