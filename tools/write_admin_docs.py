"""Writes docs/reference/admin-api.md and rivven_shared/admin_answers.py from the OpenAPI document of a broker
of this checkout.

`python tools/write_admin_docs.py` rewrites both; tests/dev/test_admin_manual.py fails while one is out of
date.
"""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT))  # run from a checkout, installed or not


def main() -> None:
    from tests.conformance.web import web_of
    from tests.golden.released.interface import RELEASED_ANSWERS
    from tests.shipped.broker import ShippedBroker
    from tools.pages.admin_answers import answers_module
    from tools.pages.admin_api import admin_page

    with tempfile.TemporaryDirectory() as place, ShippedBroker(Path(place) / "broker") as broker:
        document = web_of(broker).get("/openapi.json").json
    (ROOT / "docs" / "reference/admin-api.md").write_text(admin_page(document), encoding="utf-8")
    answers = answers_module(document, RELEASED_ANSWERS)
    (ROOT / "rivven_shared" / "admin_answers.py").write_text(answers, encoding="utf-8")


if __name__ == "__main__":
    main()
