"""Slow uploads of modules cannot take all places for imports."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from rivven.features.transforms import wasm_modules
from rivven.http.admin.problem_details import Problem


async def test_only_the_import_in_the_last_place_is_refused_for_a_slow_body(monkeypatch):
    monkeypatch.setattr(wasm_modules, "LAST_SLOT_SECONDS_MAX", 0.01)
    service = wasm_modules.WasmService(None, None)  # No import gets as far as the metadata.
    endless = SimpleNamespace(body=asyncio.Event().wait)
    slow = [
        asyncio.create_task(service.import_module(None, f"tenant-{number}", endless))
        for number in range(wasm_modules.IMPORTS_MAX - 1)
    ]
    try:
        await asyncio.sleep(0)
        with pytest.raises(Problem) as refused:
            await service.import_module(None, "last", endless)
        assert refused.value.status == 408
        assert not any(task.done() for task in slow)
    finally:
        for task in slow:
            task.cancel()
        await asyncio.gather(*slow, return_exceptions=True)
