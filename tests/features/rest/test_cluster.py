"""Any of three nodes answers. Writers note each answer, and the log is compared with their notes."""

import http.client
import json
import random
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from itertools import count
from urllib.parse import urlencode

import pytest

from tests.conformance.web import Web, web_of
from tests.interop.reference import Reference
from tests.seeds import seeds
from tests.shipped.cluster import ShippedCluster
from tests.shipped.earlier import RELEASED, program_of

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

SEEDS = seeds(1)
TOPIC, PARTITIONS = "orders", 3
WRITERS, READERS = 3, 2
PAUSE_S = 0.03
NO_ANSWER = (OSError, http.client.HTTPException)
IN_DOUBT = 50303
"""The code of a record that may be stored. Any other error says that it is not."""


def new_token(cluster):
    """Its id, and a caller at each node. All nodes know it."""
    made = web_of(cluster[2]).post("/v1/tokens", {"name": "http"}).json
    callers = {
        key: Web(node.admin_url(), node.pki.ca).with_token(made["token"])
        for key, node in cluster.nodes.items()
    }
    cluster.until(lambda: all(each.get("/v1/topics").status == 200 for each in callers.values()), "the token")
    return made["info"]["id"], callers


def post(caller, records):
    typed = replace(caller, headers={"Content-Type": "application/vnd.kafka.text.v2+json"})
    return typed.post(f"/rest/topics/{TOPIC}", json.dumps({"records": records}).encode())


def read(caller, cursor=None, **query):
    start = {"cursor": cursor} if cursor else {"from": "earliest"}
    return caller.get(f"/rest/topics/{TOPIC}/records?{urlencode(start | query)}")


def rows_of(answer):
    return [((row["partition"], row["offset"]), row["value"]) for row in answer.json["records"]]


def read_by_kafka(cluster):
    """Each value by its partition and offset."""
    reference = Reference(cluster.connection())
    ends = reference.end_offsets(TOPIC)
    places = [(index, offset) for index in sorted(ends) for offset in range(ends[index])]
    return dict(zip(places, [sample.value.decode() for sample in reference.read(TOPIC)], strict=True))


class Load:
    """Writers and readers that ask another node each time, even a dead one. No value is sent twice."""

    def __init__(self, callers, seed):
        self._callers, self._seed = list(callers.values()), seed
        self.end_of_writing, self.end_of_reading = threading.Event(), threading.Event()
        self.stored = []
        """The place that was reported for a value, and the value."""
        self.refused, self.in_doubt = [], []
        self.read = [[] for _ in range(READERS)]

    def keep_writing(self, writer):
        chance = random.Random(f"{self._seed} writer {writer}")
        values = (f"{writer}-{number}" for number in count())
        while not self.end_of_writing.wait(PAUSE_S):
            ways = [{}, {"key": str(chance.random())}, {"partition": chance.randrange(PARTITIONS)}]
            records = [{"value": next(values), **chance.choice(ways)} for _ in range(chance.randint(1, 6))]
            self._write(chance.choice(self._callers), records)

    def _write(self, caller, records):
        values = [record["value"] for record in records]
        try:
            answer = post(caller, records)
        except NO_ANSWER:
            self.in_doubt += values
            return
        assert answer.status in (200, 503), answer.json
        entries = answer.json.get("offsets", [answer.json] * len(values))
        for value, entry in zip(values, entries, strict=True):
            if answer.status == 200 or entry["error_code"] is None:
                self.stored.append(((entry["partition"], entry["offset"]), value))
            elif entry["error_code"] == IN_DOUBT:
                self.in_doubt.append(value)
            else:
                self.refused.append(value)

    def keep_reading(self, reader):
        chance, cursor = random.Random(f"{self._seed} reader {reader}"), None
        while not self.end_of_reading.wait(PAUSE_S):
            query = {"limit": chance.choice([1, 4, 100]), "wait": chance.choice([0, 1])}
            try:
                answer = read(chance.choice(self._callers), cursor, **query)
            except NO_ANSWER:
                continue
            assert answer.status in (200, 503), answer.json
            if answer.status == 200:
                self.read[reader] += rows_of(answer)
                cursor = answer.json["cursor"]

    def partitions_written_after(self, earlier):
        return {index for (index, _), _ in self.stored[earlier:]}

    def has_read(self, places):
        return all(places <= dict(rows[:]).keys() for rows in self.read)

    def check(self, log):
        times_stored = Counter(log.values())
        assert [(place, value) for place, value in self.stored if log.get(place) != value] == []
        assert [value for value, times in times_stored.items() if times > 1] == []
        assert [value for value in self.refused if value in times_stored] == []
        for rows in self.read:
            # A write in doubt may arrive after the Kafka client has read the log.
            in_time = [(place, value) for place, value in rows if place in log or value not in self.in_doubt]
            assert sorted(in_time, key=lambda row: row[0][0]) == list(log.items())


@pytest.mark.durability
@pytest.mark.nightly_variants
@pytest.mark.parametrize("kills", [1, 6])
@pytest.mark.parametrize("seed", SEEDS)
def test_readers_by_cursor_get_every_stored_record_once_and_in_order_while_nodes_are_killed(
    tmp_path, seed, kills
):
    chance = random.Random(seed)
    cluster = ShippedCluster(tmp_path, cluster={"session_timeout_secs": 2})
    with cluster, ThreadPoolExecutor(WRITERS + READERS) as threads:
        cluster.create_topic(PARTITIONS, factor=3, name=TOPIC)
        load = Load(new_token(cluster)[1], seed)
        writers = [threads.submit(load.keep_writing, number) for number in range(WRITERS)]
        readers = [threads.submit(load.keep_reading, number) for number in range(READERS)]

        def wait_for(condition, what):
            def holds():
                for thread in (*writers, *readers):
                    if thread.done():
                        thread.result()
                return condition()

            cluster.until(holds, what)

        def wait_for_writes():
            earlier = len(load.stored) + chance.randrange(10, 40)
            wait_for(lambda: len(load.partitions_written_after(earlier)) == PARTITIONS, "stored records")

        try:
            wait_for_writes()
            for number in range(kills):
                victim = cluster.leader(TOPIC, chance.randrange(PARTITIONS))
                cluster[victim].kill()
                if number % 2 == 0:  # Otherwise the node is back before it has lost its leaderships.
                    wait_for_writes()
                cluster.start()
                cluster.wait_whole()
                wait_for_writes()
            load.end_of_writing.set()
            wait_for(lambda: all(writer.done() for writer in writers), "the last answers")
            log = read_by_kafka(cluster)
            wait_for(lambda: load.has_read(log.keys()), "the readers")
        finally:
            load.end_of_writing.set()
            load.end_of_reading.set()
        for thread in (*writers, *readers):
            thread.result()
        print(f"{len(load.stored)} stored, {len(load.refused)} refused, {len(load.in_doubt)} in doubt")
        load.check(log)


@pytest.mark.nightly
def test_new_node_writes_and_reads_at_a_leader_of_the_last_release(tmp_path):
    cluster = ShippedCluster(tmp_path)
    cluster[1].program = program_of(RELEASED, tmp_path)
    with cluster:
        cluster.create_topic(replicas=[[1, 2, 3], [3, 1, 2]], name=TOPIC)
        assert cluster.leader(TOPIC) == 1
        _, callers = new_token(cluster)
        records = [{"partition": 0, "value": "old"}, {"partition": 1, "value": "new"}]
        expected = {(0, 0): "old", (1, 0): "new"}
        assert post(callers[1], records).status == 404, "that release has no such route"
        assert post(callers[2], records).status == 200
        assert dict(rows_of(read(callers[2]))) == expected

        with cluster.client(2) as client:
            stranger = callers[2].as_user(client.create_user())
        assert post(stranger, records).json["error_code"] == 40301
        assert read(stranger).json["error_code"] == 40301
        assert read_by_kafka(cluster) == expected


@pytest.mark.nightly
def test_revocation_at_one_node_ends_a_waiting_read_at_another(tmp_path):
    def next_answer(caller):
        while (answer := read(caller, wait=8)).status == 200 and not answer.json["records"]:
            continue
        return answer

    with ThreadPoolExecutor() as threads, ShippedCluster(tmp_path) as cluster:
        cluster.create_topic(replicas=[[3, 1, 2]], name=TOPIC)
        (token_id, revoked), (_, valid) = new_token(cluster), new_token(cluster)
        refused, served = threads.submit(next_answer, revoked[2]), threads.submit(next_answer, valid[2])
        assert rows_of(read(revoked[2], wait=1)) == [], "the two earlier reads are waiting by now"

        assert web_of(cluster[1]).ask("DELETE", f"/v1/tokens/{token_id}").status in (200, 204)
        cluster.until(lambda: read(revoked[2]).status == 401, "the revocation at node 2")
        assert post(valid[1], [{"value": "too late"}]).status == 200

        assert rows_of(served.result()) == [((0, 0), "too late")]
        assert refused.result().json["error_code"] == 40101
        assert b"too late" not in refused.result().text
