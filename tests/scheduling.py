"""How pytest-xdist gives tests to its workers: by file, but the checks of the source stay together."""

from xdist.scheduler import LoadFileScheduling

_PARSE_THE_SOURCE = (
    "tests/architecture/",
    "tests/unit/app/test_limits_page.py",
    "tests/unit/app/test_pools.py",
)
"""Each process that runs one of these parses all modules, which takes seconds and half a gigabyte."""


class Scheduling(LoadFileScheduling):
    def _split_scope(self, nodeid: str) -> str:
        return "source" if nodeid.startswith(_PARSE_THE_SOURCE) else super()._split_scope(nodeid)
