"""`rivven doctor`, as a script reads its JSON."""

import json

from tests.cli.in_process import run_for_any_result
from tests.health.stage import Front, registered_codes

NO_TOPIC = "no-topic-for-doctor"
"""With a missing topic, the command sends no test record, which would change what the cases look at."""


class DoctorFront(Front):
    def presents(self, code):
        return True

    def codes(self, site):
        node = site.asked
        login = node.connection().librdkafka_file(node.directory / "doctor.properties")
        where = ["--command-config", str(login), "--admin-url", node.admin_url()]
        _, printed = run_for_any_result([*where, "doctor", "--topic", NO_TOPIC, "-o", "json"])
        rows = json.loads(printed.out)
        shown = [(row, code) for row in rows if (code := registered_codes().get(row["code"]))]
        for row, code in shown:
            assert row["severity"] == code.severity
            assert (row["result"] == "failed") == bool(code.exit_code)
        if any(code.makes_unhealthy for _, code in shown):
            assert rows[-1]["code"] == "NOT_HEALTHY"
        return {code.name for _, code in shown}
