"""A FastAPI application whose welcome mails a worker sends. It needs the extra `taskiq`.

rivven queue create signups
rivven cache create signup-results --ttl 1d
taskiq worker signup:broker
uvicorn signup:app
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI

from rivven_client import Reject
from rivven_client.taskiq import RivvenBroker

broker = RivvenBroker("signups", results="signup-results", time_limit_s=60)


@broker.task
async def welcome(address: str) -> str:
    if "@" not in address:
        raise Reject("not an address")  # any other exception means: try again later
    return f"mailed {address}"


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with broker:
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/signups", status_code=202)
async def sign_up(address: str) -> dict[str, str]:
    return {"id": (await welcome.kiq(address)).task_id}


@app.get("/signups/{task_id}")
async def status(task_id: str) -> dict[str, str]:
    if not await broker.result_backend.is_result_ready(task_id):
        return {"state": "waiting"}
    result = await broker.result_backend.get_result(task_id)
    if result.is_err:
        return {"state": "failed", "why": str(result.error)}
    return {"state": result.return_value}
