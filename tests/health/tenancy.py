"""A shared broker with a tenant, for the cases that show who gets which finding."""

from contextlib import contextmanager

from tests.cli.in_process import quick_broker
from tests.health.stage import findings_of
from tests.shipped.tenants import make_tenant


@contextmanager
def broker_with_tenant(directory):
    with quick_broker(directory) as broker:
        yield broker, make_tenant(broker, "acme")


def found_for(broker, account, code):
    """The findings of one code that an account gets. None is the operator."""
    return [each for each in findings_of(broker, account, thorough=True) if each.code == code]
