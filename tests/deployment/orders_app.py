"""An application on librdkafka: `orders_app.py CLIENT_FILE NAME`.

It writes the records NAME-0, NAME-1 and so on to the topic `orders` until SIGTERM. For each that is
acknowledged, it prints the record and the time.
"""

import itertools
import signal
import sys
import threading
import time
from pathlib import Path

from confluent_kafka import Producer


def note(error, record):
    if error is None:
        print(record.value().decode(), time.time(), flush=True)
    else:
        print(record.value().decode(), error, file=sys.stderr, flush=True)


def main(client_file, name):
    lines = Path(client_file).read_text().splitlines()
    settings = dict(line.split("=", 1) for line in lines if line and not line.startswith("#"))
    producer = Producer(
        settings | {"acks": "all", "enable.idempotence": True, "reconnect.backoff.max.ms": 1000}
    )
    stopped = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopped.set())
    for number in itertools.count():
        record = f"{name}-{number}"
        producer.produce("orders", record, key=record, on_delivery=note)
        producer.poll(0)
        if stopped.wait(0.1):
            return


if __name__ == "__main__":
    main(*sys.argv[1:])
