"""The encoding of forwarded commands. `conftest` also sends every command of this folder through it."""

import pytest
from msgspec import msgpack

from rivven.cluster.metadata.forwarding import pack, unpack
from rivven.cluster.metadata.placement import DrainNode
from rivven.errors import ErrorCode, RivvenError


@pytest.mark.parametrize("value", ["\udc80é", 2**80, -(2**63), {("a", None): [b"", 1.5]}, frozenset({True})])
def test_odd_values_arrive_unchanged(value):
    assert unpack(pack(value)) == value


def test_an_unused_field_is_not_sent():
    assert msgpack.decode(pack(DrainNode(1))) == ["DrainNode", {"node_id": 1}]


@pytest.mark.parametrize(
    "plain", [["Path", {}], ["DrainNode", {"node_id": 1, "new": 1}], [], ["text", 1], {}]
)
def test_what_is_not_known_is_refused(plain):
    with pytest.raises(RivvenError) as refused:
        unpack(msgpack.encode(plain))
    assert refused.value.code is ErrorCode.UNSUPPORTED_VERSION
