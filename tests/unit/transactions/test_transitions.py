"""The table of the transaction coordinator: what each command does in each state, and who is fenced.

No two ids, epochs or times are equal here, so that none can stand in for another.
"""

import pytest
from msgspec.structs import replace

from rivven.errors import ErrorCode as E
from rivven.machine.state_machine import Moment, Outcome, Wake
from rivven.shards.transactional_records import ProducerEpoch
from rivven.transactions.machine import (
    ID_BYTES_MAX,
    MarkersPending,
    NeedsProducerId,
    TransactionMachine,
    TransactionRefused,
    TransactionSettings,
)
from rivven.transactions.state import (
    FINAL_EPOCH,
    NOBODY,
    AbortTransaction,
    AddPartitions,
    DeleteId,
    DescribeTransaction,
    EndTransaction,
    IdExpired,
    InitProducer,
    ListTransactions,
    MarkersWritten,
    State,
    StoredTransaction,
)

SETTINGS = TransactionSettings(timeout_max_ms=900, expiration_ms=1_000_000)
NOW = Moment(steady_ms=3_000, date_ms=50_000, expiry_ms=40_000)
# The first producer of a cluster has the id 0.
FORMER, OWNER, RAISED = (ProducerEpoch(0, epoch) for epoch in (3, 4, 5))
LAST, USED_UP, FRESH = ProducerEpoch(0, FINAL_EPOCH - 1), ProducerEpoch(0, FINAL_EPOCH), ProducerEpoch(9, 0)
ADDED, MORE = frozenset({("t", 0), ("u", 1)}), frozenset({("t", 1), ("v", 0)})
IDLE = (State.EMPTY, State.COMPLETE_COMMIT, State.COMPLETE_ABORT)
ENDING = (State.PREPARE_COMMIT, State.PREPARE_ABORT)


def stored(state, **changes):
    partitions = frozenset() if state in IDLE else ADDED
    return replace(
        StoredTransaction("x", OWNER, 700, 20_000, state, partitions, 10_000, principal="ann"), **changes
    )


def changed(known, **changes):
    return replace(known, updated_ms=NOW.date_ms, **changes)


def aborting(known, former):
    return changed(known, state=State.PREPARE_ABORT, producer=RAISED, former=former, version=2)


def machine_with(*transactions):
    machine = TransactionMachine(SETTINGS)
    for transaction in transactions:
        machine.apply(transaction)
    return machine


def decide(known, command):
    """Returns what is stored and the reply, or the code of the refusal."""
    machine = machine_with(stored(State.ONGOING, transactional_id="other"), *filter(None, [known]))
    try:
        outcome = machine.decide(command, 1, NOW)
    except TransactionRefused as error:
        return NeedsProducerId if isinstance(error, NeedsProducerId) else error.code
    [(ticket, reply)] = outcome.replies
    assert ticket == 1
    return list(outcome.events), MarkersPending if isinstance(reply, MarkersPending) else reply


@pytest.mark.parametrize("fresh_id", [0, 9])
def test_new_transactional_id_gets_the_first_epoch_of_a_fresh_producer_id(fresh_id):
    producer, init = ProducerEpoch(fresh_id, 0), InitProducer("x", 800, OWNER, principal="bob")
    created = StoredTransaction("x", producer, 800, NOW.date_ms, principal="bob")
    assert decide(None, init) is NeedsProducerId
    assert decide(None, replace(init, fresh_id=fresh_id)) == ([created], producer)


def test_transaction_timeout_must_lie_within_its_bounds_for_new_and_known_ids():
    for known in (None, stored(State.EMPTY)):
        answers = [decide(known, InitProducer("x", ms, fresh_id=9)) for ms in (-1, 0, 1, 900, 901)]
        assert [each is E.INVALID_TRANSACTION_TIMEOUT for each in answers] == [True, True, False, False, True]


def test_transactional_id_is_not_empty_and_is_limited_in_bytes_without_its_namespace():
    longest = "é" * (ID_BYTES_MAX // 2)
    for name in (longest, f"@acme/prod.7/{longest}"):
        assert decide(None, InitProducer(name, 1, fresh_id=9))[1] == FRESH
        assert decide(None, InitProducer(f"{name}x", 1, fresh_id=9)) is E.INVALID_REQUEST
    assert decide(None, InitProducer("", 1, fresh_id=9)) is E.INVALID_REQUEST


@pytest.mark.parametrize("state", IDLE)
def test_init_of_an_idle_id_raises_the_epoch_unless_it_is_repeated(state):
    known = stored(state, former=FORMER, version=2)
    for asker, producer in ((NOBODY, RAISED), (OWNER, RAISED), (FORMER, OWNER)):
        renewed = StoredTransaction("x", producer, 800, NOW.date_ms, former=asker, principal="bob")
        assert decide(known, InitProducer("x", 800, asker, 9, "bob")) == ([renewed], producer)
    assert decide(stored(state), InitProducer("x", 800))[1] == RAISED, "two new producers are no repetition"


def test_init_takes_a_fresh_producer_id_only_when_the_epochs_are_used_up():
    before_last = stored(State.EMPTY, producer=ProducerEpoch(0, FINAL_EPOCH - 2))
    assert decide(before_last, InitProducer("x", 1, fresh_id=9))[1] == LAST
    for producer in (LAST, USED_UP):
        known = stored(State.COMPLETE_ABORT, producer=producer)
        assert decide(known, InitProducer("x", 1)) is NeedsProducerId
        assert decide(known, InitProducer("x", 1, fresh_id=9))[1] == FRESH


@pytest.mark.parametrize("asker", [NOBODY, OWNER])
def test_init_aborts_an_ongoing_transaction_and_must_be_repeated_after_the_markers(asker):
    known = stored(State.ONGOING)
    assert decide(known, InitProducer("x", 800, asker, 9, "bob")) == (
        [aborting(known, asker)],
        MarkersPending,
    )


def test_only_the_owner_of_a_transactional_id_changes_its_transaction():
    strangers = {
        ProducerEpoch(0, 2): E.PRODUCER_FENCED,
        RAISED: E.PRODUCER_FENCED,
        ProducerEpoch(8, FORMER.epoch): E.INVALID_PRODUCER_ID_MAPPING,
        ProducerEpoch(8, OWNER.epoch): E.INVALID_PRODUCER_ID_MAPPING,
        ProducerEpoch(-1, OWNER.epoch): E.INVALID_PRODUCER_ID_MAPPING,
    }
    for state in State:
        known = stored(state, former=NOBODY if state is State.ONGOING else FORMER)
        for producer, code in strangers.items():
            assert decide(known, InitProducer("x", 1, producer)) is E.PRODUCER_FENCED
            assert decide(known, AddPartitions("x", producer, MORE)) is code
            assert decide(known, AddPartitions("x", producer, ADDED, verify_only=True)) is code
            for commit, version in ((True, 1), (False, 1), (True, 2), (False, 2)):
                assert decide(known, EndTransaction("x", producer, commit, version)) is code
        assert decide(known, AddPartitions("x", FORMER, MORE)) is E.PRODUCER_FENCED
        assert decide(stored(state), EndTransaction("x", NOBODY, False, 2)) is E.INVALID_PRODUCER_ID_MAPPING
    for command in (AddPartitions("x", OWNER, MORE), EndTransaction("x", OWNER, True)):
        assert decide(None, command) is E.INVALID_PRODUCER_ID_MAPPING


@pytest.mark.parametrize("state", ENDING)
def test_nothing_changes_a_transaction_whose_markers_are_being_written(state):
    for command in (
        InitProducer("x", 1),
        InitProducer("x", 1, OWNER),
        InitProducer("x", 1, FORMER),
        AddPartitions("x", OWNER, MORE),
        AddPartitions("x", OWNER, ADDED),
        AddPartitions("x", OWNER, ADDED, verify_only=True),
        EndTransaction("x", OWNER, True, 2),
        EndTransaction("x", OWNER, False, 2),
        DeleteId("x"),
    ):
        assert decide(stored(state, former=FORMER), command) is E.CONCURRENT_TRANSACTIONS, command


@pytest.mark.parametrize("state", IDLE)
def test_first_partitions_begin_a_transaction_that_the_former_producer_cannot_end(state):
    known = stored(state, former=FORMER, version=2)
    begun = changed(
        known, state=State.ONGOING, partitions=MORE, started_ms=NOW.date_ms, former=NOBODY, version=1
    )
    assert decide(known, AddPartitions("x", OWNER, MORE)) == ([begun], frozenset())
    assert decide(known, AddPartitions("x", OWNER, MORE, verify_only=True)) == ([], MORE)
    assert decide(known, AddPartitions("x", OWNER, frozenset())) == ([], frozenset())
    assert decide(begun, EndTransaction("x", FORMER, False, 2)) is E.PRODUCER_FENCED


def test_further_partitions_join_those_of_the_ongoing_transaction():
    known, both = stored(State.ONGOING), MORE | {("t", 0)}
    assert decide(known, AddPartitions("x", OWNER, both)) == (
        [changed(known, partitions=ADDED | MORE)],
        frozenset(),
    )
    assert decide(known, AddPartitions("x", OWNER, both, verify_only=True)) == ([], MORE)
    assert decide(known, AddPartitions("x", OWNER, ADDED)) == ([], frozenset())


def test_producer_may_write_only_to_the_partitions_of_its_own_ongoing_transaction():
    for state in State:
        machine = machine_with(stored(state, former=FORMER))
        assert {each for each in ADDED | MORE if machine.has_added("x", OWNER, each)} == (
            ADDED if state is State.ONGOING else set()
        )
        assert not machine.has_added("y", OWNER, ("t", 0))
        for other in (FORMER, RAISED, ProducerEpoch(8, OWNER.epoch)):
            assert not machine.has_added("x", other, ("t", 0))


@pytest.mark.parametrize(("commit", "state"), [(True, State.PREPARE_COMMIT), (False, State.PREPARE_ABORT)])
def test_transaction_ends_as_its_producer_asks_and_only_version_2_raises_the_epoch(commit, state):
    known = stored(State.ONGOING)
    assert decide(known, EndTransaction("x", OWNER, commit, 1, 9)) == ([changed(known, state=state)], OWNER)
    ending = changed(known, state=state, producer=RAISED, former=OWNER, version=2)
    assert decide(known, EndTransaction("x", OWNER, commit, 2, 9)) == ([ending], RAISED)


@pytest.mark.parametrize(
    ("state", "commits"),
    [
        (State.EMPTY, None),
        (State.PREPARE_COMMIT, True),
        (State.COMPLETE_COMMIT, True),
        (State.PREPARE_ABORT, False),
        (State.COMPLETE_ABORT, False),
    ],
)
def test_end_of_a_transaction_may_be_repeated_only_with_the_same_result(state, commits):
    def answer(producer, commit, version):
        return decide(stored(state, former=FORMER), EndTransaction("x", producer, commit, version, 9))

    accepted = [], OWNER
    for commit in (True, False):
        assert answer(OWNER, commit, 1) == (accepted if commit is commits else E.INVALID_TXN_STATE)
    # The former epoch has missed the reply to its end, or its transaction was aborted for it.
    for version in (1, 2):
        assert answer(FORMER, True, version) == (accepted if commits else E.PRODUCER_FENCED)
    refusal = E.INVALID_TXN_STATE if commits else E.PRODUCER_FENCED
    assert answer(FORMER, False, 1) is refusal
    assert answer(FORMER, False, 2) == (accepted if commits is False else refusal)


@pytest.mark.parametrize("state", IDLE)
def test_version_2_producer_without_a_transaction_may_abort_but_not_commit(state):
    known = stored(state, former=FORMER)
    ending = replace(aborting(known, OWNER), started_ms=NOW.date_ms)
    assert decide(known, EndTransaction("x", OWNER, False, 2)) == ([ending], RAISED)
    assert decide(known, EndTransaction("x", OWNER, True, 2)) is E.INVALID_TXN_STATE


def test_end_in_the_last_epoch_hands_over_to_a_fresh_producer_id_only_after_the_markers():
    end = EndTransaction("x", LAST, False, 2)
    assert decide(stored(State.ONGOING, producer=LAST), end) is NeedsProducerId
    timed_out = stored(State.PREPARE_ABORT, producer=USED_UP, former=LAST)
    assert decide(timed_out, replace(end, fresh_id=9)) is E.CONCURRENT_TRANSACTIONS
    for repeated in (end, EndTransaction("x", FRESH, False, 1)):
        assert decide(replace(timed_out, next_id=9), repeated) == ([], FRESH)
    complete = stored(State.COMPLETE_ABORT, producer=USED_UP, former=LAST)
    assert decide(complete, end) is NeedsProducerId
    assert decide(complete, replace(end, fresh_id=9)) == ([changed(complete, producer=FRESH)], FRESH)


def test_operator_aborts_only_an_ongoing_transaction_and_its_producer_cannot_go_on():
    for state in (*IDLE, *ENDING):
        assert decide(stored(state), AbortTransaction("x")) is E.INVALID_TXN_STATE
    assert decide(None, AbortTransaction("x")) is E.TRANSACTIONAL_ID_NOT_FOUND
    known = stored(State.ONGOING)
    assert decide(known, AbortTransaction("x")) == ([aborting(known, NOBODY)], None)
    assert decide(aborting(known, NOBODY), EndTransaction("x", OWNER, False, 2)) is E.PRODUCER_FENCED


@pytest.mark.parametrize(
    ("state", "result"),
    [(State.PREPARE_COMMIT, State.COMPLETE_COMMIT), (State.PREPARE_ABORT, State.COMPLETE_ABORT)],
)
def test_written_markers_complete_their_own_transaction_and_no_other(state, result):
    known = stored(state, former=FORMER, version=2)
    complete = changed(known, state=result, partitions=frozenset())
    assert decide(known, MarkersWritten(known)) == ([complete], None)
    handing_over = replace(known, producer=USED_UP, next_id=9)
    assert decide(handing_over, MarkersWritten(handing_over)) == ([replace(complete, producer=FRESH)], None)
    # In version 1, the next transaction has the same epoch, and may have the same partitions and result.
    for later in (
        None,
        complete,
        stored(State.ONGOING),
        replace(known, started_ms=30_000, updated_ms=35_000),
    ):
        assert decide(later, MarkersWritten(known)) == ([], None)


def test_transactional_id_is_deleted_only_when_idle_and_unused_for_as_long_as_asked():
    deleted, unused_ms = ([IdExpired("x")], None), NOW.expiry_ms - stored(State.EMPTY).updated_ms
    for state in IDLE:
        assert decide(stored(state), DeleteId("x", 1)) == deleted
        assert decide(stored(state), DeleteId("x", unused_ms)) == deleted
        assert decide(stored(state), DeleteId("x", unused_ms + 1)) is E.INVALID_TXN_STATE
    assert decide(stored(State.EMPTY, updated_ms=90_000), DeleteId("x")) == deleted
    assert decide(stored(State.EMPTY, updated_ms=90_000), DeleteId("x", 1)) is E.INVALID_TXN_STATE
    assert decide(stored(State.ONGOING), DeleteId("x")) is E.INVALID_TXN_STATE
    assert decide(None, DeleteId("x")) is E.TRANSACTIONAL_ID_NOT_FOUND


def test_transactions_are_described_and_listed_by_prefix_without_a_change():
    for state in State:
        known = stored(state, transactional_id="x-other")
        assert decide(known, DescribeTransaction("x-other")) == ([], known)
        assert decide(known, DescribeTransaction("x")) is E.TRANSACTIONAL_ID_NOT_FOUND
        assert decide(known, ListTransactions("x")) == ([], [known])
        assert decide(known, ListTransactions("other"))[1] == [
            stored(State.ONGOING, transactional_id="other")
        ]
        assert len(decide(known, ListTransactions())[1]) == 2


def test_timeout_aborts_only_ongoing_transactions_each_after_its_own_time():
    short, long = stored(State.ONGOING), stored(State.ONGOING, transactional_id="long", timeout_ms=800)
    committing = stored(State.ONGOING, transactional_id="committing")
    twin = stored(State.ONGOING, transactional_id="y", principal="bob")
    machine = machine_with(short, twin, long, committing, stored(State.EMPTY, transactional_id="idle"))

    def after(ms, command):
        outcome = machine.decide(command, None, replace(NOW, steady_ms=NOW.steady_ms + ms))
        for event in outcome.events + outcome.volatile:
            machine.apply(event)
        assert not outcome.replies
        return list(outcome.events), outcome.wake_at - NOW.steady_ms

    assert after(0, Wake()) == ([], 700)
    after(1, EndTransaction("committing", OWNER, True))
    assert after(699, Wake()) == ([], 700)
    assert after(700, Wake()) == ([aborting(short, OWNER), aborting(twin, OWNER)], 800)
    assert after(800, Wake())[0] == [aborting(long, OWNER)]
    after(900, MarkersWritten(machine.open["committing"]))
    assert after(1_000, AddPartitions("committing", OWNER, MORE))[1] == 1_700
    assert after(1_699, Wake()) == ([], 1_700), "the next transaction has its whole timeout"
    assert machine.decide(DeleteId("idle"), None, NOW) == Outcome((IdExpired("idle"),))


def test_id_expires_only_when_idle_and_after_the_expiration_time_from_its_last_change():
    # The oldest id is dated in the future, which must not hold back the others.
    future = stored(State.EMPTY, transactional_id="future", updated_ms=8_000_000)
    machine = machine_with(future, *(stored(state, transactional_id=state.value) for state in State))
    machine.apply(stored(State.EMPTY, transactional_id="reused"))
    machine.apply(stored(State.EMPTY, transactional_id="reused", updated_ms=20_001))
    for state in (State.EMPTY, State.ONGOING):
        machine.apply(stored(state, transactional_id=f"deleted {state}"))
        machine.apply(IdExpired(f"deleted {state}"))
    machine.apply(IdExpired("compacted away"))

    def expired_at(expiry_ms):
        events = machine.decide(Wake(), None, Moment(NOW.steady_ms, 9_000_000, expiry_ms)).events
        return sorted(event.transactional_id for event in events)

    assert expired_at(20_000 + SETTINGS.expiration_ms - 1) == []
    assert expired_at(20_000 + SETTINGS.expiration_ms) == sorted(IDLE)


def test_loaded_ids_of_all_users_expire_one_expiration_time_after_the_first_wake_while_the_date_is_in_doubt():
    machine = machine_with(
        stored(State.PREPARE_COMMIT),
        *(stored(State.EMPTY, transactional_id=user, principal=user) for user in ("ann", "bob", "cy")),
    )

    def expired_after(ms):
        outcome = machine.decide(Wake(), None, Moment(NOW.steady_ms + ms, NOW.date_ms, 0))
        for event in outcome.volatile:
            machine.apply(event)
        return [event.transactional_id for event in outcome.events]

    assert expired_after(0) == expired_after(SETTINGS.expiration_ms - 1) == []
    assert expired_after(SETTINGS.expiration_ms) == ["ann", "bob", "cy"]
    assert expired_after(SETTINGS.expiration_ms + 1) == ["ann", "bob", "cy"]


def test_snapshot_has_the_newest_state_of_every_id_of_every_principal():
    kept = [stored(state, transactional_id=state.value, principal="ab"[state in IDLE]) for state in State]
    earlier = [replace(each, state=State.ONGOING, principal="c") for each in kept]
    machine = machine_with(*earlier, stored(State.ONGOING), *kept, IdExpired("x"))
    assert sorted(machine.snapshot(), key=kept.index) == kept
    assert set(machine.open) == {State.ONGOING, *ENDING}
