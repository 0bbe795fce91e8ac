"""A broker that gets no request for records pays nothing for the feature."""

import pytest

from tests.features.rest.door import Door
from tests.shipped.broker import ShippedBroker

PACKAGE = "rivven.features.rest"

NOTE_IMPORTS = """
import sys

class Noting:
    def find_spec(name, *_):
        with open("imported", "a") as file:
            print(name, file=file)

sys.meta_path.insert(0, Noting)
"""


@pytest.mark.slow
def test_only_the_start_of_rest_is_imported_before_its_first_request(tmp_path):
    def imported():
        return {name for name in (tmp_path / "imported").read_text().split() if name.startswith(PACKAGE)}

    extra = {"rest": {"enabled": True, "bind": "127.0.0.1:0"}}
    with ShippedBroker(tmp_path, extra=extra).patch(NOTE_IMPORTS) as broker:
        door = Door(broker)
        topic = door.topic()
        assert not door.kafka.produce(topic, ["by Kafka's protocol"])
        with door.client() as web:  # The Admin API makes its token.
            assert imported() == {PACKAGE, f"{PACKAGE}.start"}
            assert web.post(f"/topics/{topic}/records", content=b"by HTTP").status_code == 200
        assert f"{PACKAGE}.application" in imported()
