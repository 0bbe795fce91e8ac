"""The findings about the password provider, with a real slapd."""

from contextlib import contextmanager

from tests.cli.in_process import Terminal
from tests.health.stage import proves
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.slapd import SERVICE, Slapd


@contextmanager
def broker_with_directory(directory):
    """A token of ann makes the broker look her up three times a second."""
    with Slapd(directory / "slapd") as slapd:
        provider = {"name": "ldap", "settings": slapd.settings(), "recheck_secs": 1}
        broker = PlainLoginBroker(directory / "broker", extra={"auth": {"password_provider": provider}})
        with broker.unharmed():
            Terminal(broker)("auth token create --name nightly --owner user:ann")
            yield broker, slapd


@proves("DIRECTORY_REFUSES_BROKER")
def directory_refuses_the_brokers_password(stage):
    broker, slapd = stage.shared(broker_with_directory)
    slapd.replace(SERVICE.user, userPassword="changed-by-the-yearly-policy")
    [finding] = stage.see(broker)
    assert finding.unhealthy and finding.nodes == (1,)
    assert SERVICE.password not in finding.text

    binds, searches = slapd.binds(SERVICE.user), slapd.searches()
    unanswered = 'rivven_password_provider_calls_total{call="lookup",outcome="unavailable"'
    before = broker.metric(unanswered, required=False)
    broker.until(lambda: broker.metric(unanswered, required=False) >= before + 3)
    assert slapd.binds(SERVICE.user) == binds, "neither the rechecks nor the fronts try it again"

    slapd.password_file.write_text("changed-by-the-yearly-policy")
    broker.until(lambda: slapd.searches() > searches)
    stage.see_gone(broker)


@proves("DIRECTORY_UNAVAILABLE")
def directory_is_down(stage):
    broker, slapd = stage.shared(broker_with_directory)
    slapd.stop()
    stage.see(broker)
    slapd.start()
    stage.see_gone(broker)
