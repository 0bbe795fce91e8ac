"""The tests of the cluster guides leave out no section. This needs no cluster."""

from pathlib import Path

from tests.cluster.machines import GUIDES, section


def test_every_cluster_runbook_section_with_commands_has_a_test():
    tests = "".join(path.read_text() for path in Path(__file__).parent.glob("*.py"))
    for heading in GUIDES:
        typed = f'section("{heading}")' in tests or f'follows("{heading}")' in tests
        assert typed or not section(heading), heading
