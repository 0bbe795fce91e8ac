"""Every promise of Fetch and ListOffsets, kept by a broker whose segments are plain."""

from tests.conformance.fetch_promises import *  # noqa: F403 - pytest collects the tests here

SHARES_BROKER = True
