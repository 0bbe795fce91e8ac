"""The list of expiries says what it could not find out."""

from rivven.core.credential_expiries import Expiries, Expiry, ExpiryList
from rivven.core.tasks import Tasks
from rivven.telemetry import Metrics
from rivven_shared.clock import SystemClock
from tests.unit.waiting import until


async def test_source_that_fails_keeps_its_entries_and_is_named_until_it_is_read_again():
    found, tasks, broken = Expiries([Expiry("crl", "crl_path", "", 0, None, "")]), Tasks(), False

    async def read():
        if broken:
            raise OSError("a secret detail")
        return found

    expiries = ExpiryList(SystemClock(), Metrics(), tasks)
    expiries.follow("bridges", read, every_s=0.001)
    await until(lambda: expiries.all().entries)
    broken = True
    await until(lambda: expiries.all().unknown)
    assert expiries.all() == Expiries(
        found.entries, ["the expiry dates of bridges are not known; see this node's log"]
    )
    broken = False
    await until(lambda: not expiries.all().unknown)
    await tasks.cancel_all()
