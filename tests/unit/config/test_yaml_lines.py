"""Lines of keys: what an error message about a value points at."""

from __future__ import annotations

from rivven.config.strict_yaml import parse_mapping, parse_mapping_with_lines

TEXT = b"""\
# a comment
users:
  alice:
    roles: [one, two]
    groups:
      - three

  "b:c": {enabled: false}
"""


def test_yaml_keys_and_entries_map_to_the_line_that_they_start_on() -> None:
    document, lines = parse_mapping_with_lines(TEXT)
    assert document == parse_mapping(TEXT)
    assert lines == {
        ("users",): 2,
        ("users", "alice"): 3,
        ("users", "alice", "roles"): 4,
        ("users", "alice", "roles", 0): 4,
        ("users", "alice", "roles", 1): 4,
        ("users", "alice", "groups"): 5,
        ("users", "alice", "groups", 0): 6,
        ("users", "b:c"): 8,
        ("users", "b:c", "enabled"): 8,
    }


def test_empty_yaml_has_no_key_lines() -> None:
    assert parse_mapping_with_lines(b"") == ({}, {})
