"""A search without a cursor, as the command of 0.5.0 sends it, reaches `since` or fails."""

from types import SimpleNamespace

import pytest

from rivven.audit.event_reader import search_page
from rivven.audit.events import AuditEvent, timestamp
from rivven.errors import InvalidRequest
from rivven.http.admin.audit import audit_search as audit
from tests.unit.audit.trails import START_MS, Written, empty_disk
from tests.unit.audit.world import LOG


@pytest.fixture
def search(monkeypatch: pytest.MonkeyPatch):
    """Searches for a deletion that lies several pages back."""
    trail = Written(empty_disk())
    trail.add(1, AuditEvent("topic_delete", "delete", "topic:payments"))
    trail.add(100)
    files = trail.store().files

    async def page(wanted, limit, cursor):
        return search_page(files, LOG, wanted, limit, cursor, work=500)

    def ask(cursor=""):
        query = audit.SearchQuery(action="delete", since=timestamp(START_MS), cursor=cursor)
        call = SimpleNamespace(query=query, realm=None, now_ms=trail.now_ms)
        return audit._search_trail(SimpleNamespace(search=page), None, call)

    monkeypatch.setattr(audit, "sees_only_root", lambda _: False)
    return ask


async def test_unpaginated_audit_search_returns_all_events_back_to_the_requested_start_time(search) -> None:
    assert [event["resource"] for event in (await search()).items] == ["topic:payments"]


async def test_unpaginated_audit_search_fails_when_it_exceeds_its_time_limit(search, monkeypatch) -> None:
    monkeypatch.setattr(audit, "UNPAGED_SECONDS", -1.0)
    with pytest.raises(InvalidRequest, match=r"has looked only back to 2026-.*follow the cursor"):
        await search()
    page = await search(audit.NEWEST)
    assert page.items == [] and page.next and page.searched_to
