"""Reads orders as a member of a group, until so many were billed: python examples/billing.py 10"""

import asyncio
import sys

from pydantic import BaseModel

from rivven_client import Consumer, Model


class Order(BaseModel):
    number: int
    item: str


async def main(count: int) -> None:
    async with Consumer("orders", group="billing", values=Model(Order)) as consumer:
        async for record in consumer:  # an order counts as billed when the next one is asked for
            order = record.value
            if order is not None:
                print(f"billed order {order.number}: {order.item}")
            count -= 1
            if not count:
                await consumer.commit()  # no next order is asked for
                break


asyncio.run(main(int(sys.argv[1])))
