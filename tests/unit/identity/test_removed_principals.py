"""The states of a name that leaves its file."""

import pytest

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.roles import RoleGranted, Roles
from rivven.identity.removed_principals import Leavers, StoredNames


@pytest.mark.parametrize(
    ("versions", "suspended"),
    [
        (["a", None], True),
        (["a", None, "a"], False),
        (["a", "b"], False),
        (["a", None, "b"], True),
        (["a", None, "b", None, "b"], True),
        (["a", None, "b", "a"], False),
        (["a", None, ""], True),
        (["a", "", None, "a"], False),
        (["", None, ""], False),
        (["ab", "a", None, "ab"], False),
    ],
)
@pytest.mark.parametrize("name", ["User:ann", "Role:clerk"])
def test_membership_is_suspended_until_the_same_entry_returns(name, versions, suspended):
    """Each letter is one fingerprint, and None is a file without the name."""
    image = MetadataImage()
    image.of(Roles).apply(RoleGranted("clerk", ("User:ann",)), 1)
    image.of(Roles).apply(RoleGranted("other", ("Group:ann",)), 2)
    names = Leavers(StoredNames(), 300, 0)
    for version in versions:
        names.observe("file", {name: None if version is None else frozenset(version)}, image, 0, alone=True)
    found = [pair for each in names.departures for pair in each.memberships]
    assert found == ([("clerk", "User:ann")] if suspended else [])
