"""Certificates that are due or unusable, and a file whose end is unknown."""

from contextlib import contextmanager

from tests.cli.in_process import QUICK_LOGINS
from tests.health.stage import findings_of, proves
from tests.shipped.authority import DAY_S, Authority
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.ports import free_port
from tests.shipped.tenants import api_of


def renew(directory, **certificate):
    """Replaces the pair of the listener `second`, which no front uses. Returns its section `tls`."""
    files = Authority().issue(**certificate).write(directory, "second")
    return dict(zip(("cert_path", "key_path"), map(str, files), strict=True))


@contextmanager
def with_second_listener(directory):
    broker = PlainLoginBroker(directory, extra=QUICK_LOGINS)
    (directory / "collector.crt").write_bytes(Authority().pem)
    listener = {"bind": "127.0.0.1:0", "protocol": "sasl_ssl"}
    broker.change(
        listeners=[listener | {"name": "sasl_ssl"}, listener | {"name": "second", "tls": renew(directory)}],
        client_metrics={
            "endpoint": f"https://127.0.0.1:{free_port()}",
            "ca_path": str(directory / "collector.crt"),
        },
    )
    with broker.unharmed():
        yield broker


@proves("EXPIRY_DUE", "NEXT_EXPIRY")
def certificate_near_its_end(stage):
    broker = stage.shared(with_second_listener)
    renew(broker.directory, begin=-85 * DAY_S, seconds=5 * DAY_S)
    [finding] = stage.see(broker, "EXPIRY_DUE")
    assert "listeners.second.tls.cert_path" in finding.subject and not finding.unhealthy
    renew(broker.directory, begin=-60, seconds=3600)
    stage.see_gone(broker, "EXPIRY_DUE")
    [finding] = stage.see(broker, "NEXT_EXPIRY")
    assert "listeners.second.tls.cert_path" in finding.subject, "a certificate of one hour raises nothing"


@proves("CERTIFICATE_UNUSABLE")
def unusable_certificate(stage):
    """A reload refuses such a certificate, but a start has no other."""
    broker = stage.shared(with_second_listener)

    def errors():
        return [each.text for each in findings_of(broker) if each.code == "CERTIFICATE_UNUSABLE"]

    assert broker.stop() == 0
    renew(broker.directory, addresses=["192.0.2.1"])
    broker.start()
    [finding] = stage.see(broker)
    assert "not for 127.0.0.1" in finding.text and finding.unhealthy
    renew(broker.directory, seconds=10)
    broker.until(lambda: any("expired" in text for text in errors()))
    renew(broker.directory)
    stage.see_gone(broker)


@proves("EXPIRY_UNKNOWN")
def unreadable_authority(stage):
    broker = stage.shared(with_second_listener)

    def replace_authority(content, unknown):
        (broker.directory / "collector.crt").write_bytes(content)
        # Such a file is read once a minute, and for this route.
        broker.until(lambda: len(api_of(broker).get("/v1/expiries")["unknown"]) == unknown)

    replace_authority(b"no certificate", 1)
    [finding] = stage.see(broker)
    assert "client_metrics.ca_path" in finding.text and not finding.unhealthy
    replace_authority(Authority().pem, 0)
    stage.see_gone(broker)
