"""``GET /v1/findings``, which has the passed checks too."""

from tests.health.stage import Front, findings_of


class RouteFront(Front):
    def presents(self, code):
        return True

    def codes(self, site):
        return {finding.code for finding in findings_of(site.asked, thorough=site.thorough)}
