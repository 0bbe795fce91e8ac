"""What the tests of erasure certificates after a restore share."""

import shutil

from tests.shipped.waiting import until

ERASABLE = {"erasure.enable": "true"}
COMPACTED = ERASABLE | {"cleanup.policy": "compact", "delete.retention.ms": "0"}
SOME_TIME = 1_700_000_000_000
KEPT_FOR_EVER = {"retention.ms": "-1"}


def send_dated(desk, topic, *records):
    """Each record is a key, and its timestamp in milliseconds after `SOME_TIME`."""
    for key, after_ms in records:
        desk.send(topic, (key, f"the data of {key}"), timestamp=SOME_TIME + after_ms)


def keys_in(desk, topic):
    return [key.decode() for _, _, key, _ in desk.stored(topic)]


def certificate_after(admin, order):
    """Takes an order to its end, with tombstones if it needs them, and returns its certificate."""

    def state():
        found = admin.erasure(order["id"])
        assert found["state"] != "failed", found
        return found["state"]

    until(lambda: state() in ("complete", "needs_tombstones"))
    if state() == "needs_tombstones":
        admin.write_tombstones(order["id"])
    until(lambda: state() == "complete")
    return admin.erasure_certificate(order["id"])


def reasons(facts):
    """The unproved offsets in the JSON output of `rivven erase reapply`, by verdict."""
    return {each["verdict"]: each["offsets"] for row in facts["certificates"] for each in row["reasons"]}


def copy_disk(broker):
    assert broker.stop() == 0
    shutil.copytree(broker.data, broker.directory / "backup")
    broker.start()


def restore_disk(broker):
    assert broker.stop() == 0
    shutil.rmtree(broker.data)
    (broker.directory / "backup").rename(broker.data)
    broker.start()
