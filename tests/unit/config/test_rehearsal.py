"""A data directory that is a rehearsal gets a configuration that keeps away from production."""

import pytest
import yaml

from rivven.config.load import ConfigError, load, validate
from rivven.config.node_consistency import shared_values
from rivven.config.rehearsal import MARK_NAME

PRODUCTION = """
listeners:
  - {name: main, protocol: tls, bind: ':9092', advertised: 'a.example.com:9092', allowed_cidrs: [10.0.0.0/8]}
  - {name: named, protocol: tls, bind: '10.0.0.1:9192', advertised: '{namespace}.example.com:443'}
  - {name: near, protocol: tls, bind: '127.0.0.1:9292', advertised: 'localhost:19292'}
server: {tls: {cert_path: /etc/tls.crt, key_path: /etc/tls.key}}
cluster:
  listener: {bind: '10.0.0.1:9093'}
  join: ['two.example.com:9093']
  region: eu-central-1
  data_residency: {allow_cross_region: false}
processes: {count: 4, port_step: 10}
broker: {default.replication.factor: 3, num.partitions: 6}
authorization: {super_users: ['User:root']}
auth: {oidc: {issuers: [{issuer: 'https://login.example.com', audiences: [rivven]}]}}
admin:
  bind: '0.0.0.0:9094'
  names: [ops.example.com]
  console: true
  public_url: https://ops.example.com
  advertised_url: https://one.example.com:9094
  sso: {issuer: 'https://login.example.com', client_id: rivven, redirect_url: 'https://ops.example.com/console/'}
schema_registry: {bind: '0.0.0.0:8081'}
tracing: {endpoint: 'https://traces.example.com/v1/traces'}
client_metrics: {endpoint: 'https://traces.example.com/v1/metrics'}
audit:
  output:
    - {type: file, path: /var/log/audit.log}
    - {type: topic}
    - {type: syslog, address: 'logs.example.com:514'}
    - {type: stream, bootstrap_servers: 'audit.example.com:9092', topic: trail}
    - {type: installed, options: {url: 'https://siem.example.com'}}
storage:
  encryption:
    enabled: true
    key_directory: /var/lib/keys
    file: {path: /etc/keyring, passphrase: 'env:PASSPHRASE'}
    previous: {key_source: kms, kms: {key_id: alias/old}}
  remote: {bucket: logs, prefix: prod/, backup: true}
"""


@pytest.fixture
def rehearsal(tmp_path):
    (tmp_path / "trial").mkdir()
    (tmp_path / "trial" / MARK_NAME).touch()
    return tmp_path / "trial"


def loaded(tmp_path, written_dir, env=None, overrides=None, **keys):
    file = tmp_path / "rivven.yaml"
    file.write_text(yaml.safe_dump(yaml.safe_load(PRODUCTION) | {"data_dir": str(written_dir)} | keys))
    return load(file, env or {}, overrides)


def binds(config):
    others = config.admin, config.schema_registry, config.metrics
    return [each.bind for each in (*config.listeners, *others)]


def test_rehearsal_has_no_address_path_or_peer_of_production(tmp_path, rehearsal):
    config = loaded(tmp_path, "/var/lib/data", overrides={"data_dir": str(rehearsal)})
    assert (config.rehearsal, config.cluster, config.processes.count) == (True, None, None)
    assert set(binds(config)) == {"127.0.0.1:0"}
    assert [each.advertised for each in config.listeners] == [None, "{namespace}.localhost:0", "localhost:0"]
    assert (config.admin.urls_at_proxies(1), config.admin.sso) == ([], None)
    assert (config.tracing.endpoint, config.client_metrics.endpoint) == (None, None)
    assert [each.type for each in config.audit.outputs] == ["file", "topic"]
    assert config.audit.file_path(rehearsal) == rehearsal / "audit/audit.log"
    keys = config.storage.encryption
    assert (keys.key_directory, keys.file.path, keys.previous) == (
        tmp_path / "trial-rehearsal-keys",
        None,
        None,
    )
    assert not config.storage.remote.backup


def test_rehearsal_keeps_what_decides_about_access(tmp_path, rehearsal):
    production, config = loaded(tmp_path, "/var/lib/data"), loaded(tmp_path, rehearsal)
    assert (production.rehearsal, config.rehearsal) == (False, True)
    before, after = shared_values(production), shared_values(config)
    changed = {key for key in before if before[key] != after.get(key) and not key.startswith("cluster")}
    assert changed == {"audit.output", "broker.default.replication.factor", "storage.remote.backup"}
    assert (config.region, config.region_settings.permitted) == ("eu-central-1", ("eu-central-1",))
    assert config.storage.encryption.file.passphrase == production.storage.encryption.file.passphrase


def test_rehearsal_keeps_the_ports_only_of_a_file_that_names_its_directory(tmp_path, rehearsal):
    ports = 9092, 9192, 9292, 9094, 8081, 9644
    assert binds(loaded(tmp_path, rehearsal)) == [f"127.0.0.1:{port}" for port in ports]
    assert set(binds(loaded(tmp_path, "/var/lib/data", {"RIVVEN_DATA_DIR": str(rehearsal)}))) == {
        "127.0.0.1:0"
    }


def test_rehearsal_neither_turns_the_console_on_nor_goes_without_an_audit_file(tmp_path, rehearsal):
    config = loaded(
        tmp_path, rehearsal, admin={"bind": "0.0.0.0:9094"}, audit={"output": [{"type": "topic"}]}
    )
    assert not config.admin.serves_console
    assert config.audit.file_path(rehearsal) == rehearsal / "audit/audit.log"


def test_configuration_of_a_rehearsal_is_the_same_in_a_process_that_gets_it(tmp_path, rehearsal):
    config = loaded(tmp_path, rehearsal)
    passed = validate(config.model_dump(mode="json", by_alias=True, exclude_unset=True), "a process")
    assert (passed.rehearsal, passed.model_dump()) == (True, config.model_dump())


def test_file_cannot_say_that_a_rehearsal_is_none(tmp_path, rehearsal):
    with pytest.raises(ConfigError, match="--rehearse"):
        loaded(tmp_path, rehearsal, rehearsal=False)
