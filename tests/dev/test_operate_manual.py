"""The guides for operators: their commands are typed as written, and print what the pages show."""

from __future__ import annotations

import re
import shutil
import tarfile
from pathlib import Path

import pytest

from tests.cli.in_process import Terminal
from tests.dev.runbook import Operator, blocks
from tests.dev.stranger import Stranger
from tests.shipped.broker import ShippedBroker
from tests.shipped.dev import DevBroker
from tests.shipped.waiting import until

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(600)]

DOCS = Path(__file__).parents[2] / "docs"


def section(page, heading):
    return [text for _, text in blocks(DOCS / page, heading)]


def dev_broker(directory, region=None):
    broker = DevBroker(directory)
    broker.environment["XDG_CONFIG_HOME"] = str(directory / "config")
    if region:
        broker.server_environment["RIVVEN_CLUSTER__REGION"] = region
    return broker


@pytest.fixture(scope="module")
def reader(tmp_path_factory):
    with dev_broker(tmp_path_factory.mktemp("operate")) as broker:
        yield Stranger(broker)


def test_apply_guide_creates_prunes_and_exports_as_it_shows(reader):
    shop, create = section("operate/apply.md", "The first file")
    [prune] = section("operate/apply.md", "Removing things")
    [hand_over] = section("operate/apply.md", "Hand a resource to another set")
    [export] = section("operate/apply.md", "Export")
    reader.saves("shop.yaml", shop)
    edit = "$ sed -i 's/7d/30d/; /^quotas/,+1d' shop.yaml\n"
    reader.types(create + edit + prune + hand_over + export)


def test_quota_guide_shows_the_usage_of_the_tenant_guides_tenant(reader):
    for heading in ("Two tenants side by side", "Namespaces", "Set quotas"):
        reader.types(*section("operate/tenants.md", heading))
    reader.types(*section("operate/tenant-quotas.md", "Set a quota"))
    until(lambda: re.search(r"^acme +storage +76 ", reader.types("rivven tenant usage acme"), re.MULTILINE))
    reader.types(*section("operate/tenant-quotas.md", "Usage"))


def test_doctor_names_the_next_expiry_as_the_guide_shows(reader):
    reader.types(section("operate/expiry.md", "See what expires")[0])


def test_config_check_translates_the_guides_server_properties(tmp_path):
    file, check = section("start/coming-from-kafka.md", "server.properties")
    operator = Operator(tmp_path)
    operator.saves("server.properties", file)
    operator.types(check)


def test_bridge_guide_leads_from_the_consent_to_the_promotion(reader, tmp_path):
    def follows(site, heading):
        site.types(section("operate/bridges.md", heading)[-1])

    def has_caught_up():
        return re.search(r"copied_groups: +1\nlag: +0\n", target.types("rivven bridge describe from-central"))

    reader.types("rivven topic create orders --partitions 2")
    reader.types("rivven produce orders --partition 0 a b; rivven produce orders --partition 1 c d e")
    reader.types("rivven consume orders --group billing --from-beginning --exit-at-end")
    follows(reader, "Consent at the source")
    with dev_broker(tmp_path, "eu-west-1") as broker:
        target = Stranger(broker)
        shutil.copy(reader.directory / "to-west/client.properties", tmp_path / "source.properties")
        target.saves("bridge.yaml", *section("operate/bridges.md", "From a file"))
        assert "+ bridge from-central" in target.types("rivven apply -f bridge.yaml --dry-run")
        follows(target, "Create a bridge")
        until(has_caught_up)
        for heading in ("Watch it", "Promote", "Delete"):
            follows(target, heading)
    follows(reader, "Revoke the consent")


def test_documented_backup_restore_brings_back_only_the_earlier_records(tmp_path):
    back_up, restore = section("operate/backup.md", "Copy and restore the disks")
    broker = dev_broker(tmp_path)
    with broker:
        somebody = Stranger(broker)
        somebody.types("rivven topic create kept\nrivven produce kept before")
    somebody.types(back_up)
    with broker:
        somebody.types("rivven produce kept between")
    somebody.types(back_up)
    with broker:
        somebody.types("rivven produce kept after")
    for _ in range(2):
        somebody.types(restore)
    with broker:
        printed = somebody.types("rivven consume kept --from-beginning --exit-at-end")
    assert "before" in printed and "between" in printed and "after" not in printed


def test_encrypted_backup_keeps_its_three_parts_apart_and_restores_the_broker(tmp_path):
    operator = Operator(tmp_path / "machine")
    keys, mounts = Path(f"{operator.data}-keys"), tmp_path / "mnt"
    for name in ("data-backup", "key-backup", "keyring-backup"):
        (mounts / name).mkdir(parents=True)
    encryption = {"enabled": True, "key_directory": str(keys)}
    broker = ShippedBroker(operator.etc, extra={"storage": {"encryption": encryption}})
    broker.data = operator.data
    broker.change(data_dir=str(operator.data))

    def follows(heading):
        [script] = section("operate/backup.md", heading)
        operator.types(script.replace("/mnt", str(mounts)))

    def find_places_with(name):
        found = [path.parent.name for path in mounts.glob(f"*/{name}")]
        for path in mounts.glob("*/*.tar"):
            with tarfile.open(path) as archive:
                found += [path.parent.name for member in archive.getnames() if Path(member).name == name]
        return found

    with broker:
        Terminal(broker)("topic create customers --partitions 1")
        Terminal(broker)("produce customers Ann")
    follows("Copy an encrypted broker's disks")
    assert find_places_with("metadata.journal") == ["data-backup"]
    assert find_places_with("encryption.key") == find_places_with("rivven.yaml") == ["key-backup"]
    assert find_places_with("keyring") == ["keyring-backup"]
    for directory in (operator.data, keys, operator.etc):
        shutil.rmtree(directory)
    follows("Restore an encrypted broker's disks")
    with broker:
        assert Terminal(broker)("consume customers --from-beginning --exit-at-end").out == "Ann\n"


def test_repair_guide_finds_a_damaged_batch_and_keeps_the_other_records(tmp_path):
    operator = Operator(tmp_path / "machine")
    broker = ShippedBroker(tmp_path / "broker")
    broker.data = operator.data
    broker.change(data_dir=str(operator.data))
    with broker:
        Terminal(broker)("topic create orders --partitions 1")
        for value in ("first", "damaged", "last"):
            Terminal(broker)(f"produce orders {value}")
    [segment] = operator.data.glob("partitions/*/*.log")
    segment.write_bytes(segment.read_bytes().replace(b"damaged", b"changed"))
    for heading in ("Find the damage", "Remove the damaged records"):
        operator.types(*section("operate/repair.md", heading))
    with broker:
        assert Terminal(broker)("consume orders --from-beginning --exit-at-end").out == "first\nlast\n"
