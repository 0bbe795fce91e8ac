"""Which of a provider's keys a name with {node} leads to."""

import pytest

from rivven.keys.metered_provider import MeteredProvider
from rivven_keys.provider import KeyGone, WrappedKey


class AnyNames:
    """A provider from a package. Unlike the built-in ones, it allows braces in a name."""

    name = "installed"

    def __init__(self, names):
        self._names = names

    def current_id(self, key):
        if key not in self._names:
            raise KeyGone(key)
        return key

    def wrap(self, key, plain, context):
        return WrappedKey(self.name, self.current_id(key), plain)

    def unwrap(self, wrapped, context):
        return wrapped.blob


@pytest.mark.parametrize(
    ("keys", "runs_alone", "used"),
    [
        (["shop-3"], True, "shop-3"),
        (["shop-{node}"], True, "shop-{node}"),
        (["shop-3", "shop-{node}"], True, "shop-{node}"),
        (["shop-3", "shop-{node}"], False, "shop-3"),
    ],
)
def test_id_is_put_in_unless_a_single_node_has_a_key_of_the_literal_name(keys, runs_alone, used):
    provider = MeteredProvider(AnyNames(keys))
    provider.use_for(3, runs_alone=runs_alone)
    assert provider.current_id("shop-{node}") == used
    assert provider.wrap("shop-{node}", b"a key", {}).key_id == used
