"""The job that searches and shows messages by their schemas, at its bounds."""

from rivven.features.registry import record_codec
from rivven.records.batch import Record, build_batch
from rivven.records.search import SearchResult, Wanted

SCHEMAS = {1: (("AVRO", '"long"', ()), {"id": 1})}


def search(values, schemas, text=b""):
    batch = bytes(build_batch([Record(offset, 0, None, value) for offset, value in enumerate(values)]))
    wanted = Wanted(0, len(values), False, 1000, None, text, False)
    found, lacking, undecoded = record_codec.search_decoded(batch, 0, [], tuple(wanted), schemas)
    return [message["value"] for message in SearchResult(*found).messages], lacking, undecoded


def test_console_finds_the_schema_although_a_tombstone_comes_first():
    values = [None, b"\0\0\0\0\1\x54"]
    assert search(values, {}, b"42") == ([], [1], 0)
    [value], lacking, _ = search(values, SCHEMAS, b"42")
    assert value["decoded"]["data"] == b"42" and not lacking


def test_console_looks_up_few_schemas_for_bytes_that_resemble_many_ids():
    shown, lacking, _ = search([number.to_bytes(5) for number in range(500)], {})
    assert len(shown) == 500 and len(lacking) == 100


def test_console_search_falls_back_to_raw_bytes_once_its_schema_decoding_time_limit_is_reached(monkeypatch):
    monkeypatch.setattr(record_codec, "DECODING_SECONDS_MAX", -1)
    shown, _, undecoded = search([b"\0\0\0\0\1\x54", b"\0\0\0\0\1\2"], SCHEMAS, b"\x54")
    assert undecoded == 2 and shown == [{"size": 6, "data": b"\0\0\0\0\1\x54", "schema": {"id": 1}}]
