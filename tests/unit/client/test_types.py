"""`mypy --strict` accepts the programs that run, and refuses a value of the wrong model."""

import re
import subprocess
import sys

import pytest

from tests.architecture.source import ROOT

PROGRAM = """
import asyncio
from typing import assert_type
from pydantic import BaseModel
from rivven_client import JSON, TEXT, Admin, Consumer, Model, PipelinedClient, Producer, ResilientClient, sync
from rivven_client import Prodcuer  # refused

class Order(BaseModel):
    number: int

class Invoice(BaseModel):
    number: int

def annotated_without_brackets(one: Producer, other: sync.PipelinedClient, third: ResilientClient) -> None:
    one.send("t", {"any": "thing"})

async def awaiting() -> None:
    plain = Producer(servers=["a:1"], tls=False)
    await plain.send("t", b"bytes", headers={"a": "text", "b": b"bytes", "c": None})
    await plain.send("t", "text", key="k", headers=[("a", "text")])
    await plain.send("t", {"a": 1})  # refused
    await Producer(values=JSON).send("t", {"a": 1})
    await Producer(values=TEXT).send("t", 1)  # refused
    async with Producer(values=Model(Order), transactional_id="t") as orders:
        await orders.send("t", Order(number=1))
        await orders.send("t", None)
        await orders.send("t", Invoice(number=1))  # refused
        async with Consumer("t", values=Model(Order), partitions={0}) as one, orders.transaction() as block:
            block.consumed(one)
            block.consumed("t")  # refused
            assert_type((await anext(one)).value, Order | None)
    await PipelinedClient(values=Model(Order)).submit("t", Invoice(number=1))  # refused
    async with ResilientClient(values=Model(Order), deadline_s=1) as client:
        await client.send("t", Order(number=1))
        await client.send("t", Invoice(number=1))  # refused
        unformatted = client.consumer("t", on_assigned=len)
        assert_type((await anext(unformatted)).value, bytes | None)
    Consumer(["a", "b"])  # refused
    await asyncio.create_task(Admin().topics())

def blocking() -> None:
    with sync.Producer(values=Model(Order)) as orders, sync.Consumer("t", values=TEXT) as consumer:
        orders.send("t", Order(number=1))
        orders.send("t", Invoice(number=1))  # refused
        with orders.transaction() as block:
            block.consumed(consumer)
        consumer.seek("t", 0, "first")  # refused
    sync.PipelinedClient(on_failure=lambda failure, record: record.value).submit("t", "text")
    sync.PipelinedClient(values=Model(Order)).submit("t", Invoice(number=1))  # refused
    sync.ResilientClient(values=Model(Order)).send("t", Invoice(number=1))  # refused
    assert_type(next(sync.ResilientClient().consumer("t", values=Model(Order))).value, Order | None)
"""


@pytest.mark.slow
def test_mypy_accepts_the_sdk_examples_and_rejects_values_of_the_wrong_model(tmp_path):
    program = tmp_path / "program.py"
    program.write_text(PROGRAM)
    command = [sys.executable, "-m", "mypy", "--strict", program, *(ROOT / "examples").glob("*.py")]
    said = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    refused = {f"program.py:{at}" for at, line in enumerate(PROGRAM.split("\n"), 1) if "# refused" in line}
    assert set(re.findall(r"(\w+\.py:\d+): error", said)) == refused, said
