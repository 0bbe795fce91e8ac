"""`rivven cluster status`, whose verdict must be that of its findings."""

from tests.cli.in_process import Terminal
from tests.health.stage import Front


class StatusFront(Front):
    def codes(self, site):
        status = Terminal(site.asked).json("cluster status" + (" --thorough" if site.thorough else ""))
        findings = status["findings"]
        assert status["healthy"] == (not any(each["unhealthy"] for each in findings))
        assert status["whole"] or not status["healthy"]
        # The table prints the advice. Only that an absent node cannot be checked is not repeated there.
        wanted = {each["code"] for each in findings if each["severity"] != "unknown" or not each["nodes"]}
        assert wanted <= {each["code"] for each in status["advice"]}
        return {each["code"] for each in findings}
