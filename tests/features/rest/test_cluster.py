"""Any of three nodes answers. Writers note each answer, and the log is compared with their notes."""

import http.client
import json
import random
import signal
import threading
import time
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

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

SEEDS = seeds(1)
TOPIC, PARTITIONS = "orders", 3
WRITERS, READERS = 6, 2
PAUSE_S = 0.05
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

    def __init__(self, cluster, seed):
        self._cluster, self._seed = cluster, seed
        self._callers = list(new_token(cluster)[1].values())
        self._end_of_writing, self._end_of_reading = threading.Event(), threading.Event()
        self.stored = []
        """The place that was reported for a value, and the value."""
        self.refused, self.in_doubt = [], []
        self.read = [[] for _ in range(READERS)]

    def __enter__(self):
        self._threads = ThreadPoolExecutor(WRITERS + READERS)
        self._writers = [self._threads.submit(self._keep_writing, number) for number in range(WRITERS)]
        self._readers = [self._threads.submit(self._keep_reading, number) for number in range(READERS)]
        return self

    def __exit__(self, *_):
        self._end_of_writing.set()
        self._end_of_reading.set()
        self._threads.shutdown()
        self._raise_failure()

    def _raise_failure(self):
        for thread in (*self._writers, *self._readers):
            if thread.done():
                thread.result()

    def wait_for(self, condition, what):
        def holds():
            self._raise_failure()
            return condition()

        self._cluster.until(holds, what)

    def wait_for_writes(self):
        """Waits until some more records are stored, and then one in every partition."""
        earlier = len(self.stored) + 30
        self.wait_for(lambda: len({place[0] for place, _ in self.stored[earlier:]}) == PARTITIONS, "writes")

    def stop_writing(self):
        self._end_of_writing.set()
        self.wait_for(lambda: all(writer.done() for writer in self._writers), "the last answers")

    def wait_for_readers(self, log):
        """A reader that has skipped a record also reaches the ends, and `check` then names the record."""
        ends = set(dict(log.keys()).items())
        self.wait_for(lambda: all(ends <= dict(rows[:]).keys() for rows in self.read), "the readers")

    def _keep_writing(self, writer):
        chance = random.Random(f"{self._seed} writer {writer}")
        values = (f"{writer}-{number}" for number in count())
        while not self._end_of_writing.wait(PAUSE_S):
            ways = [{}, {"key": str(chance.random())}, {"partition": chance.randrange(PARTITIONS)}]
            records = [{"value": next(values), **chance.choice(ways)} for _ in range(chance.randint(1, 6))]
            self._write(chance.choice(self._callers), records)

    def _write(self, caller, records):
        values = [record["value"] for record in records]
        try:
            answer = post(caller, records)
        except ConnectionRefusedError:
            return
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

    def _keep_reading(self, reader):
        chance, cursor = random.Random(f"{self._seed} reader {reader}"), None
        while not self._end_of_reading.wait(PAUSE_S):
            query = {"limit": chance.choice([1, 4, 100]), "wait": chance.choice([0, 1])}
            try:
                answer = read(chance.choice(self._callers), cursor, **query)
            except NO_ANSWER:
                continue
            assert answer.status in (200, 503), answer.json
            if answer.status == 200:
                self.read[reader] += rows_of(answer)
                cursor = answer.json["cursor"]

    def check(self, log):
        times_stored = Counter(log.values())
        assert [(place, value) for place, value in self.stored if log.get(place) != value] == []
        assert [value for value, times in times_stored.items() if times > 1] == []
        assert [value for value in self.refused if value in times_stored] == []
        for rows in self.read:
            # A write in doubt may arrive after the Kafka client has read the log.
            in_time = [(place, value) for place, value in rows if place in log or value not in self.in_doubt]
            assert sorted(in_time, key=lambda row: row[0][0]) == list(log.items())


def kill_amid_writes(cluster, leader, follower):
    """While a follower is frozen nothing commits, so the leader dies with writes that the third node has."""
    cluster[follower].signal(signal.SIGSTOP)
    try:
        time.sleep(6 * PAUSE_S)
        cluster[leader].kill()
    finally:
        cluster[follower].signal(signal.SIGCONT)


def kill_until_failover(cluster, load, leader, follower):
    kill_amid_writes(cluster, leader, follower)
    load.wait_for_writes()


def kill_and_start_at_once(cluster, _load, leader, follower):
    kill_amid_writes(cluster, leader, follower)


def kill_two_until_refusal(cluster, load, leader, follower):
    earlier = len(load.refused)
    cluster[leader].kill()
    cluster[follower].kill()
    load.wait_for(lambda: len(load.refused) > earlier, "a refused record")


SERIES = {
    "short": [kill_until_failover],
    "long": 2 * [kill_until_failover, kill_and_start_at_once, kill_two_until_refusal],
}


@pytest.mark.durability
@pytest.mark.nightly_variants
@pytest.mark.parametrize("series", SERIES)
@pytest.mark.parametrize("seed", SEEDS)
def test_readers_by_cursor_get_each_stored_record_once_and_in_order_despite_kills(tmp_path, seed, series):
    chance = random.Random(seed)
    with ShippedCluster(tmp_path, cluster={"session_timeout_secs": 2}) as cluster:
        cluster.create_topic(PARTITIONS, factor=3, name=TOPIC)
        with Load(cluster, seed) as load:
            load.wait_for_writes()
            for fault in chance.sample(SERIES[series], len(SERIES[series])):
                leader = cluster.leader(TOPIC, chance.randrange(PARTITIONS))
                follower = chance.choice([node for node in cluster.nodes if node != leader])
                print(fault.__name__, leader, follower)
                fault(cluster, load, leader, follower)
                cluster.start()
                cluster.wait_whole()
                load.wait_for_writes()
            load.stop_writing()
            log = read_by_kafka(cluster)
            load.wait_for_readers(log)
        print(f"{len(load.stored)} stored, {len(load.refused)} refused, {len(load.in_doubt)} in doubt")
        load.check(log)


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
