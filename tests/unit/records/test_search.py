"""Finding messages in fetched batches."""

from __future__ import annotations

import pytest

from rivven.records.batch import Record, assemble_batch, build_batch, parse_header
from rivven.records.search import HEADERS_MAX, SearchResult, Wanted, search_batches

ALL = Wanted(0, 1, False, 50, None, b"", False)


def batch(*offsets, **more):
    return build_batch([Record(offset, 1, b"k", b"v") for offset in offsets], **more)


def search(batches, start=0, aborted=(), **wanted):
    found = SearchResult(*search_batches(b"".join(batches), start, aborted, ALL._replace(**wanted)))
    return [message["offset"] for message in found.messages], found


@pytest.mark.parametrize("backwards", [False, True])
def test_message_search_skips_markers_and_aborted_records(backwards):
    steps = [(7, False), (8, False), (7, False), (8, True), (7, True), (7, False), (7, True), (8, False)]
    batches = [
        batch(offset, producer_id=producer, transactional=True, control=control)
        for offset, (producer, control) in enumerate(steps)
    ]
    offsets, found = search(batches, aborted=[(7, 8), (0, 7)], high=8, backwards=backwards)
    assert sorted(offsets) == [1, 5] and found.low == found.high


@pytest.mark.parametrize(
    ("text", "offsets"),
    [
        ("müller", [0, 1, 2]),
        ("😀", [3]),
        ('a/b "c"', [3]),
        ("\\u00fc", [1, 2, 4]),
        ("mü", [0, 1, 2]),
        ("ö", []),
    ],
)
def test_message_search_finds_a_text_however_json_spells_it(text, offsets):
    values = ['"Müller"', r'"M\u00fcller"', r'"\u004d\u00FCller"', r'"\ud83d\ude00 a\/b \"c\""']
    values.append(r'"M\\u00fcller \ud83d \x"')
    records = [Record(offset, 1, None, value.encode()) for offset, value in enumerate(values)]
    assert search([build_batch(records)], high=5, text=text.encode())[0] == offsets


def test_message_search_passes_over_compaction_gaps():
    offsets, found = search([batch(90)], start=40, high=50, backwards=True)
    assert (offsets, found.low, found.high) == ([], 0, 40)
    offsets, found = search([batch(3, 20, 45, 60)], start=40, high=50, backwards=True, limit=2)
    assert (offsets, found.high) == ([45, 20], 20)


def test_backward_message_search_finds_nothing_until_it_has_the_newest_batch():
    offsets, found = search([batch(0, 1)], high=5, backwards=True)
    assert (offsets, found.short_by, found.high) == ([], 3, 5)


def test_message_search_counts_and_skips_an_unreadable_batch():
    offsets, found = search([assemble_batch(parse_header(batch(0, 1)), b"\xff" * 30), batch(2)], high=3)
    assert (offsets, found.unreadable, found.low) == ([], 2, 2)


def test_message_search_matches_text_within_one_field_and_bounds_headers():
    headers = [("empty", None)] * HEADERS_MAX + [("trace", b"Needle")]
    batches = [build_batch([Record(0, 1, None, None, headers), Record(1, 1, b"", b"x" * 33)])]
    assert b"Bx" in batches[0]  # The length of the value happens to be a letter.
    assert search(batches, high=2, text=b"Bx")[0] == []
    assert search(batches, high=2, key=b"")[0] == [1]
    (message,) = search(batches, high=2, text=b"needle", whole=True)[1].messages
    assert (message["value"], message["header_count"]) == (None, HEADERS_MAX + 1)
    assert message["headers"] == [({"size": 5, "data": b"empty"}, None)] * HEADERS_MAX
