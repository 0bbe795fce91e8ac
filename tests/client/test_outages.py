"""The SDK while the network fails and the broker is killed: what was acknowledged is there once, and every
call ends as it says."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from rivven_client import TEXT, TLS, ClientFailed, OutcomeUnknown, ResilientClient
from tests.shipped.bad_network import BadNetwork
from tests.shipped.broker import ShippedBroker

pytestmark = pytest.mark.slow

WRITERS, RECORDS = 10, 200
KILLS = 3
IMPATIENT = {"socket.timeout.ms": 1500, "socket.connection.setup.timeout.ms": 1500}
"""So that a connection that says nothing is given up while a test waits."""


@pytest.mark.timeout(180)
@pytest.mark.parametrize(
    "seed", [1, pytest.param(2, marks=pytest.mark.nightly), pytest.param(3, marks=pytest.mark.nightly)]
)
async def test_acknowledged_record_is_stored_once_despite_network_faults_and_broker_kills(
    tmp_path, seed
) -> None:
    with BadNetwork(seed) as network:
        listener = {
            "name": "sasl_ssl",
            "bind": "127.0.0.1:0",
            "advertised": network.address,
            "protocol": "sasl_ssl",
        }
        with ShippedBroker(tmp_path, extra={"listeners": [listener]}) as broker:
            own = broker.connection()
            host, _, port = own.bootstrap.rpartition(":")
            network.target = host, int(port)
            login = {
                "servers": network.address,
                "auth": (own.account.user, own.account.password),
                "tls": TLS(ca=own.ca),
            }
            acknowledged: dict[int, str] = {}
            failed: list[ClientFailed] = []
            async with ResilientClient(
                deadline_s=25, failures_max=1000, settings=IMPATIENT, **login
            ) as client:
                await create(client)

                async def write(writer: int) -> None:
                    for number in range(RECORDS):
                        value = f"{writer}-{number}"
                        try:
                            acknowledged[(await client.send("orders", value)).offset] = value
                        except ClientFailed as failure:
                            failed.append(failure)
                        await asyncio.sleep(0.005)

                writing = asyncio.gather(*map(write, range(WRITERS)))
                for _ in range(KILLS):
                    await asyncio.sleep(1)
                    await asyncio.to_thread(broker.kill)
                    await asyncio.to_thread(broker.start)
                await writing
                network.calm()
                stats = client.stats()
                topic = await client.admin.topic("orders")
                found: dict[int, str] = {}
                async with client.consumer("orders", values=TEXT) as consumer:
                    while len(found) < topic.partitions[0].latest:
                        record = await anext(consumer)
                        found[record.offset] = record.value or ""
            assert network.troubles > 3, "the control: it was a bad network"
            assert all(type(failure) is OutcomeUnknown for failure in failed), Counter(map(type, failed))
            assert (stats.sent, stats.unknown) == (len(acknowledged), len(failed))
            assert len(acknowledged) + len(failed) == WRITERS * RECORDS
            assert acknowledged.items() <= found.items(), "each where its answer said"
            assert len(set(found.values())) == len(found), "nothing twice"
            for writer in range(WRITERS):
                own_records = [
                    int(value.split("-")[1])
                    for _, value in sorted(found.items())
                    if value.startswith(f"{writer}-")
                ]
                assert own_records == sorted(own_records), "in the order of the calls"


async def create(client: ResilientClient) -> None:
    """A change is made once by the client; whoever wants it surely looks and makes it again."""
    while "orders" not in [topic.name for topic in await client.admin.topics()]:
        try:
            await client.admin.create_topic("orders", partitions=1)
        except ClientFailed:
            await asyncio.sleep(0.1)
