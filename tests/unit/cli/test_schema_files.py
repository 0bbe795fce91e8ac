"""Reading a schema's file, as editors save it."""

import click
import pytest

from rivven_cli.schema.files import read_schema

SCHEMA = '{"type": "string", "doc": "Größe"}\n'


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_schema_file_with_a_byte_order_mark_is_read_without_it(tmp_path, encoding):
    (file := tmp_path / "size.avsc").write_bytes(f"\ufeff{SCHEMA}".encode(encoding))
    assert SCHEMA in read_schema(file, None)


def test_schema_file_in_a_legacy_encoding_is_refused(tmp_path):
    (file := tmp_path / "size.avsc").write_bytes(SCHEMA.encode("cp1252"))
    with pytest.raises(click.UsageError, match="save it as UTF-8"):
        read_schema(file, None)
