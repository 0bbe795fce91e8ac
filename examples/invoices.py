"""Turns orders into invoices exactly once, until so many are committed: python examples/invoices.py 10"""

import json
import sys

from rivven_client import OutcomeUnknown, Unavailable
from rivven_client.sync import Consumer, Producer


def invoice_for(order: bytes) -> str:
    return json.dumps({"order": json.loads(order)["number"], "state": "open"})


def main(count: int) -> None:
    with (
        Consumer("orders", group="invoicing", commit="manual") as consumer,
        Producer(transactional_id="invoicing-1") as producer,  # each process needs an id of its own
    ):
        for record in consumer:
            try:
                with producer.transaction() as transaction:
                    transaction.consumed(consumer)  # the offset is committed with the invoice
                    if record.value is not None:
                        producer.send("invoices", invoice_for(record.value), key=record.key)
            except Unavailable, OutcomeUnknown:
                continue  # the order comes again unless it was committed
            count -= 1
            if not count:
                break


main(int(sys.argv[1]))
