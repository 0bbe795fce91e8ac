"""What a running broker reaches only slowly: the bounds, the last epoch, and the stored bytes."""

from itertools import count

import pytest

from rivven.errors import ErrorCode as E
from rivven.machine.state_machine import JournalRecord, Wake
from rivven.shards.memory_pools import room_on_node
from rivven.shards.transactional_records import ProducerEpoch
from rivven.transactions import stored_records
from rivven.transactions.machine import (
    ID_BYTES,
    PARTITION_BYTES,
    PARTITIONS_MAX,
    REPLACEABLE_MS,
    TransactionMachine,
    TransactionRefused,
    TransactionSettings,
)
from rivven.transactions.state import (
    FINAL_EPOCH,
    AddPartitions,
    DeleteId,
    EndTransaction,
    InitProducer,
    MarkersWritten,
    State,
    StoredTransaction,
)
from tests.unit.moments import at

FIRST, LAST = ProducerEpoch(1, 0), ProducerEpoch(1, FINAL_EPOCH - 1)
ONGOING = StoredTransaction("x", LAST, 10, 0, State.ONGOING, frozenset({("t", 0)}), 0)


@pytest.fixture
def machine():
    machine = TransactionMachine(TransactionSettings(timeout_max_ms=10, expiration_ms=5, ids_bytes_max=1_000))
    machine.apply(ONGOING)
    return machine


def ask(machine, command, now_ms=0):
    try:
        outcome = machine.decide(command, 0, at(now_ms))
    except TransactionRefused as error:
        return error.code
    for event in outcome.events:
        assert machine.decode(machine.encode(event)) == event
        machine.apply(event)
    for event in outcome.volatile:
        machine.apply(event)
    return dict(outcome.replies).get(0)


def test_transactional_id_limit_has_room_again_when_an_idle_id_expires(machine):
    assert ask(machine, InitProducer("y", 1, fresh_id=2)) == ProducerEpoch(2, 0)
    assert ask(machine, InitProducer("z", 1, fresh_id=3)) == E.POLICY_VIOLATION
    ask(machine, Wake(), 5)
    assert (ask(machine, InitProducer("z", 1, fresh_id=3)), set(machine.by_id)) == (
        ProducerEpoch(3, 0),
        {"x", "z"},
    )


def test_transaction_refuses_partitions_beyond_its_limit(machine):
    most = frozenset(("t", index) for index in range(PARTITIONS_MAX))
    assert ask(machine, AddPartitions("x", LAST, most | {("u", 0)})) == E.POLICY_VIOLATION
    assert ask(machine, AddPartitions("x", LAST, most)) == frozenset()
    assert ask(machine, AddPartitions("x", LAST, frozenset({("u", 0)}))) == E.POLICY_VIOLATION


def test_limit_of_partitions_in_open_transactions_has_room_again_after_one_ends():
    machine = TransactionMachine(TransactionSettings(10, 5, open_bytes_max=200))
    machine.apply(ONGOING)
    begin = AddPartitions("y", ask(machine, InitProducer("y", 1, fresh_id=2)), ONGOING.partitions)
    assert ask(machine, begin) == E.POLICY_VIOLATION
    ask(machine, EndTransaction("x", LAST, True))
    ask(machine, MarkersWritten(machine.open["x"]))
    assert ask(machine, begin) == frozenset()


def node(timeout_max_ms=10, **bounds):
    machines, settings = [], TransactionSettings(timeout_max_ms, 10 * REPLACEABLE_MS, **bounds)
    machines += [TransactionMachine(settings, lambda: machines) for _ in range(2)]
    return machines


def init(machine, name, user, now_ms=0):
    return ask(machine, InitProducer(name, 1, fresh_id=1, principal=user), now_ms)


def test_one_users_open_transaction_partitions_leave_room_for_another_user():
    machines, some = node(open_bytes_max=1_000_000), frozenset(("t", index) for index in range(100))

    def begin(number, user):
        machine, name = machines[number % 2], f"{user}{number}"
        return ask(machine, AddPartitions(name, init(machine, name, user), some))

    assert [begin(number, "a") for number in range(60)].index(E.POLICY_VIOLATION) == 56
    assert begin(0, "b") == frozenset()
    assert ask(machines[0], EndTransaction("a0", ProducerEpoch(1, 0), True)) == ProducerEpoch(1, 0)


def test_user_at_the_transactional_id_limit_can_replace_its_oldest_id_after_an_hour():
    machine = node(ids_bytes_max=41_000)[0]
    init(machine, "other's", "other"), init(machine, "nobody's", "")
    answers = [init(machine, f"f{number:04}", "flink") for number in range(100)]
    assert answers.index(E.POLICY_VIOLATION) == 88
    assert init(machine, "new", "other") == ProducerEpoch(1, 0)
    assert init(machine, "f0000", "flink", 1) == ProducerEpoch(1, 1)
    ask(machine, AddPartitions("f0001", ProducerEpoch(1, 0), ONGOING.partitions))
    assert init(machine, "late", "flink", REPLACEABLE_MS - 1) == E.POLICY_VIOLATION
    before = set(machine.by_id)
    assert {init(machine, f"g{number:04}", "flink", REPLACEABLE_MS) for number in range(86)} == {
        ProducerEpoch(1, 0)
    }
    assert before & set(machine.by_id) == {"other's", "nobody's", "new", "f0000", "f0001"}


def share_of(size):
    """The smallest bound of which the only user may take this many bytes."""
    return next(bound for bound in count(size) if room_on_node((), "ann", bound) == size)


@pytest.mark.parametrize("lacking", [0, 1])
def test_share_of_a_user_counts_ids_and_partitions_with_their_names_in_all_shards_of_a_node(lacking):
    names, partitions = ("first", "second", "third"), frozenset({("t", 0), ("t", 1), ("other", 0)})
    machines = node(ids_bytes_max=share_of(sum(ID_BYTES + 2 * len(name) for name in names) - lacking))
    answers = [init(machines[number % 2], name, "ann") for number, name in enumerate(names)]
    assert answers == [FIRST, FIRST, E.POLICY_VIOLATION if lacking else FIRST]
    assert init(machines[1], "one more", "ann") == E.POLICY_VIOLATION
    machines = node(open_bytes_max=share_of(2 * (4 * PARTITION_BYTES + len("t" + "u" + "other")) - lacking))
    for each in machines:  # A partition that is named again is not charged again.
        ask(each, AddPartitions("x", init(each, "x", "ann"), frozenset({("u", 0)})))
    answers = [ask(each, AddPartitions("x", FIRST, partitions | {("u", 0)})) for each in machines]
    assert answers == [frozenset(), E.POLICY_VIOLATION if lacking else frozenset()]


def test_transactional_id_is_charged_to_the_user_that_initialised_it_last_until_it_is_deleted():
    machine, size = node()[0], ID_BYTES + 2 * len("x")
    for user in ("ann", "ann", "bob", "bob"):
        init(machine, "x", user)
        assert (machine.id_bytes.held(user), machine.id_bytes.used) == (size, size)
    ask(machine, DeleteId("x"))
    assert machine.id_bytes.used == 0


@pytest.mark.parametrize("timeout_max_ms", [10, 2 * REPLACEABLE_MS])
def test_new_id_replaces_as_many_idle_ids_as_it_needs_once_no_transaction_could_have_lasted_that_long(
    timeout_max_ms,
):
    machine = node(timeout_max_ms, ids_bytes_max=share_of(6 * (ID_BYTES + 2)))[0]
    for name in "abcdef":
        init(machine, name, "ann")
        if name in "ab":
            ask(machine, AddPartitions(name, FIRST, ONGOING.partitions))
    unused_ms = max(timeout_max_ms, REPLACEABLE_MS)
    assert init(machine, "g", "ann", unused_ms - 1) == E.POLICY_VIOLATION
    assert init(machine, "g", "ann", unused_ms) == FIRST and set(machine.by_id) == set("abdefg")
    assert init(machine, "hh", "ann", unused_ms + 1) == FIRST and set(machine.by_id) == {*"abfg", "hh"}


@pytest.mark.parametrize("user", ["ann", ""])
def test_new_id_that_lacks_one_byte_replaces_another_but_never_one_without_a_user(user):
    machine = node(ids_bytes_max=share_of(2 * (ID_BYTES + 2) - 1))[0]
    init(machine, "a", user)
    assert init(machine, "b", user, REPLACEABLE_MS) == (FIRST if user else E.POLICY_VIOLATION)
    assert set(machine.by_id) == {"b" if user else "a"}


def test_transaction_in_the_last_producer_epoch_ends_and_hands_over_to_a_new_producer_id(machine):
    assert ask(machine, EndTransaction("x", LAST, True, 2, fresh_id=9)) == ProducerEpoch(9, 0)
    assert machine.open["x"].marker(0).producer == ProducerEpoch(1, FINAL_EPOCH)
    begin = AddPartitions("x", ProducerEpoch(9, 0), ONGOING.partitions)
    assert ask(machine, begin) == E.CONCURRENT_TRANSACTIONS
    ask(machine, MarkersWritten(machine.open["x"]))
    assert ask(machine, EndTransaction("x", LAST, True, 2)) == ProducerEpoch(9, 0)
    assert ask(machine, begin) == frozenset()


@pytest.mark.parametrize("going_on", [EndTransaction("x", LAST, False, 2, 9), InitProducer("x", 1, LAST, 9)])
def test_transaction_timeout_in_the_last_producer_epoch_fences_and_gives_a_new_producer_id(machine, going_on):
    ask(machine, Wake(), 0)  # The timeout of a loaded transaction begins here.
    ask(machine, Wake(), 10)
    assert machine.open["x"].state is State.PREPARE_ABORT
    ask(machine, MarkersWritten(machine.open["x"]))
    assert (
        ask(machine, AddPartitions("x", ProducerEpoch(1, FINAL_EPOCH), ONGOING.partitions))
        == E.PRODUCER_FENCED
    )
    assert ask(machine, going_on) == ask(machine, going_on) == ProducerEpoch(9, 0)


def test_zombie_producer_cannot_abort_the_transaction_of_its_successor(machine):
    assert ask(machine, InitProducer("x", 1, ProducerEpoch(1, 3))) == E.PRODUCER_FENCED
    assert machine.open == {"x": ONGOING}


def test_transaction_record_has_stable_bytes_and_malformed_ones_are_refused():
    key = b"\0\0\0\1x"
    value = bytes.fromhex(f"0001 {1:016x} 7ffe 0000000a 01 02 0274 02 00000000 00 {0:032x} 01 02 02 0001")
    assert stored_records.encode(ONGOING) == (key, value)
    for record in (
        (None, value),
        (key, value[:-1]),
        (key, b"\0\2" + value[2:]),
        (key, value[:16] + b"\7" + value[17:]),
    ):
        with pytest.raises(ValueError, match="transaction"):
            stored_records.decode(JournalRecord(*record))
