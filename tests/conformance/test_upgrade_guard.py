"""The command of Helm's guard, against brokers whose files change while they run, as a ConfigMap does."""

import pytest

from rivven_cli.exits import Exit
from tests.conformance.key_sites import KeySite, at_keyring
from tests.shipped.restarts import checked, command

pytestmark = pytest.mark.slow

GUARD = "cluster check-restart --losses-only"


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    site = KeySite(tmp_path_factory.mktemp("guard"), at_keyring())
    with site:
        site.create("orders")
        yield site


@pytest.fixture
def site(running):
    before = running.broker.config_path.read_text()
    yield running
    running.broker.config_path.write_text(before)


def edit(site, old, new):
    text = site.broker.config_path.read_text()
    assert old in text
    site.broker.config_path.write_text(text.replace(old, new))


def guard_without(site, path, code):
    aside = path.rename(site.directory / "aside")
    try:
        return command(site.broker, GUARD, code).out
    finally:
        aside.rename(path)


def test_mistyped_path_passes_unless_a_key_would_be_lost_too(site):
    edit(site, "server.key", "sever.key")
    assert "do not restart node 1" in command(site.broker, GUARD).out
    assert "orders" in guard_without(site, site.key_file("orders"), Exit.CLUSTER)


@pytest.mark.nightly
def test_plain_check_objects_to_a_mistyped_path_unless_the_charts_variable_is_set(site, monkeypatch):
    edit(site, "server.key", "sever.key")
    assert checked(site.broker, Exit.CLUSTER)[1]["verdict"] == "would_fail"
    monkeypatch.setenv("RIVVEN_LOSSES_ONLY", "1")
    assert checked(site.broker)[1]["verdict"] == "would_fail"


@pytest.mark.nightly
def test_mistyped_setting_of_the_keys_is_no_loss_and_passes(site):
    edit(site, "key_source", "file: {path: /no/such/keyring}\n    key_source")
    assert "/no/such/keyring" in command(site.broker, GUARD).out


@pytest.mark.nightly
def test_lost_certificate_key_and_lost_identity_stop_the_upgrade(site):
    assert "server.key" in guard_without(site, site.broker.pki.key, Exit.CLUSTER)
    edit(site, "server.key", "sever.key")
    assert "identity" in guard_without(site, site.broker.data / "identity.json", Exit.CLUSTER)


@pytest.mark.nightly
def test_invalid_file_passes_and_hides_no_lost_keyring(site):
    edit(site, "key_source", "key_sauce")
    assert "key_sauce" in command(site.broker, GUARD).out
    guard_without(site, site.store / "keyring", Exit.CLUSTER)


LIMITED = """
import pathlib
from rivven.app import host_checks
host_checks._memory_limited_cgroups = lambda _: [(pathlib.Path(__file__).parent, 128 << 20)]
"""


@pytest.mark.nightly
@pytest.mark.parametrize("encrypts", [True, False])
def test_lack_of_memory_passes_while_the_keks_open(tmp_path, encrypts):
    site = KeySite(tmp_path, at_keyring(), enabled=encrypts)
    (usage := site.broker.patch(LIMITED).directory / "memory.stat").write_text(f"anon {100 << 20}\n")
    with site:
        if encrypts:
            site.create("orders")
        usage.write_text(f"anon {127 << 20}\n")
        assert checked(site.broker, Exit.CLUSTER)[1]["verdict"] == "unknown"
        assert "the memory limit leaves" in command(site.broker, GUARD).out
        if encrypts:
            assert "orders" in guard_without(site, site.key_file("orders"), Exit.CLUSTER)
            assert "orders" not in command(site.broker, GUARD).out
            guard_without(site, site.store / "keyring", Exit.CLUSTER)
