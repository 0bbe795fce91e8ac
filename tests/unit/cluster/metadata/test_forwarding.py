"""The encoding of forwarded commands. `conftest` also sends every command of this folder through it."""

import pytest
from msgspec import msgpack

from rivven.cluster.metadata.forwarding import pack, unpack
from rivven.cluster.metadata.placement import DrainNode
from rivven.errors import ErrorCode, RivvenError


@pytest.mark.parametrize("value", ["\udc80é", 2**80, -(2**63), {("a", None): [b"", 1.5]}, frozenset({True})])
def test_unusual_values_in_forwarded_commands_arrive_unchanged(value):
    assert unpack(pack(value)) == value


def test_unused_field_of_a_forwarded_command_is_not_sent():
    assert msgpack.decode(pack(DrainNode(1))) == ["DrainNode", {"node_id": 1}]


@pytest.mark.parametrize(
    "plain", [["Path", {}], ["DrainNode", {"node_id": 1, "new": 1}], [], ["text", 1], {}]
)
def test_unknown_forwarded_command_is_refused_as_an_unsupported_version(plain):
    with pytest.raises(RivvenError) as refused:
        unpack(msgpack.encode(plain))
    assert refused.value.code is ErrorCode.UNSUPPORTED_VERSION
