"""The limits of what the metadata holds: filled as clients fill them, and refused just past each.

Work for each thing that grows with their number makes the filling outlast the test's time limit.
"""

from __future__ import annotations

import pytest

from rivven.errors import RivvenError
from tests.unit.cluster.metadata.filling import FILLED, empty_machine, send

IDS = ["rules", "users", "quotas", "revocations", "roles", "members", "tokens", "tokens-of-one", "partitions"]


@pytest.mark.parametrize(("module", "limit", "command", "code"), FILLED, ids=IDS)
@pytest.mark.parametrize("lowered", [True, pytest.param(False, marks=pytest.mark.nightly)])
def test_each_metadata_limit_refuses_one_item_beyond_its_maximum(
    module, limit, command, code, lowered, monkeypatch
) -> None:
    most = getattr(module, limit)
    if lowered:
        monkeypatch.setattr(module, limit, most := min(most, 300))
    machine = empty_machine()
    for number in range(most):
        send(machine, command(number))
    with pytest.raises(RivvenError, match=f"at most {most} ") as caught:
        send(machine, command(most))
    assert caught.value.code is code
