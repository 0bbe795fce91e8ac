"""The findings about the password provider, with a real slapd."""

from contextlib import contextmanager

from tests.cli.in_process import Terminal
from tests.health.stage import findings_of, proves
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.slapd import SERVICE, Slapd, dn_of


@contextmanager
def broker_with_directory(directory):
    """A token of ann makes the broker look her up three times a second."""
    with Slapd(directory / "slapd") as slapd:
        provider = {
            "name": "ldap",
            "settings": slapd.settings(user_filter="(!(title=former))"),
            "recheck_secs": 1,
        }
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


@proves("DIRECTORY_USERS_VANISHED")
def filter_excludes_every_known_user(stage):
    broker, slapd = stage.shared(broker_with_directory)
    slapd.replace(dn_of("ann"), title="former")
    stage.see(broker)
    slapd.replace(dn_of("ann"), title="present")
    stage.see_gone(broker)


@proves("DIRECTORY_USER_SUSPENDED")
def user_with_a_role_and_a_token_is_deleted(stage):
    broker, slapd = stage.shared(broker_with_directory)
    operator = Terminal(broker)
    slapd.add_user("lee")
    operator("role grant producer user:lee")
    operator("auth token create --name of-lee --owner user:lee")
    slapd.delete("lee")
    [finding] = stage.see(broker)
    assert finding.subject == "user:lee" and "role producer" in finding.text
    assert "DIRECTORY_USERS_VANISHED" not in {each.code for each in findings_of(broker)}
    operator("role revoke producer user:lee")
    operator(f"auth token revoke {finding.text.split()[-1]} --yes")
    stage.see_gone(broker)
