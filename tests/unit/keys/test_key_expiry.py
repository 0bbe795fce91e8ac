"""The login to a key provider is due by its lifetime."""

from types import SimpleNamespace

import pytest

from rivven.core.credential_expiries import DAY_MS, HOUR_MS
from rivven.keys.key_expiry import KeyExpiries
from rivven_keys.provider import LoginEnd


@pytest.mark.parametrize(
    ("lifetime_ms", "notice_ms"), [(8 * HOUR_MS, HOUR_MS), (32 * DAY_MS, 4 * DAY_MS), (None, 30 * DAY_MS)]
)
async def test_login_is_due_in_the_last_eighth_of_its_lifetime(lifetime_ms, notice_ms):
    provider = SimpleNamespace(name="vault", login_end=lambda: LoginEnd(0, "why", lifetime_ms))
    found = await KeyExpiries("storage.encryption", lambda: provider, set).login_expiries()
    assert [each.notice_ms for each in found.entries] == [notice_ms]
