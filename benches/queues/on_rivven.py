"""The job of `benches.scenarios.beside_celery` on Rivven. As a program it is a sender, or a plain worker."""

import asyncio
import os
import sys
import time

from rivven_client import JSON, Producer, Worker, sync
from rivven_client.taskiq import RivvenBroker

QUEUE, HELD = os.environ["QUEUE"], int(os.environ["HELD"])
LOGIN = {"servers": os.environ["SERVER"], "tls": False}

broker = RivvenBroker(QUEUE, concurrency=HELD, **LOGIN)
done = os.open(os.environ["DONE"], os.O_WRONLY | os.O_APPEND)


@broker.task("job")
async def job(text):
    os.write(done, b".")


async def serve(send):
    while line := await asyncio.to_thread(sys.stdin.readline):
        seconds, at_least = map(float, line.split())
        count, began = 0, time.monotonic()
        while (took := time.monotonic() - began) < seconds:
            await send(100 * "x")
            count += 1
        rate = count / took
        while count < at_least:
            count += len(await asyncio.gather(*(send(100 * "x") for _ in range(HELD))))
        print(count, rate, flush=True)


async def main(role):
    if role == "worker":
        await Worker(QUEUE, group=QUEUE, handler=job, values=JSON, concurrency=HELD, **LOGIN).run()
    elif role == "kiq":
        async with broker:
            await serve(job.kiq)
    elif role == "blocking":
        with sync.Producer(values=JSON, **LOGIN) as blocking:

            async def send(text):
                blocking.send(QUEUE, text)

            await serve(send)
    else:
        async with Producer(values=JSON, **LOGIN) as producer:
            await serve(lambda text: producer.send(QUEUE, text))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
