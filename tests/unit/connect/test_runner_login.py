"""The runner takes a new secret from its files, but no other cluster."""

from dataclasses import replace

import click
import pytest

from rivven_cli.commands.connect import connect, runner_login
from rivven_cli.session import TYPED
from rivven_client.profile import Profile, ProfileError
from rivven_connect.runner_login import RunnerLogin

SETTINGS = {"bootstrap.servers": "a:9093", "sasl.mechanism": "SCRAM-SHA-256", "sasl.username": "runner"}


def profile(**settings):
    return Profile("file", SETTINGS | {"sasl.password": "old"} | settings, "https://a:9094")


def read_again(second):
    def read():
        if isinstance(second, Exception):
            raise second
        return second

    return RunnerLogin(profile(), read).read_again()


def test_runner_takes_a_new_secret():
    assert read_again(rotated := profile(**{"sasl.password": "new"})) == rotated


@pytest.mark.parametrize(
    "found",
    [
        ProfileError("the file is empty"),
        profile(**{"bootstrap.servers": "b:9093"}),
        profile(**{"sasl.username": "runner@acme/prod"}),
        replace(profile(), admin_url="https://b:9094"),
    ],
)
def test_runner_keeps_its_login_if_the_file_is_unreadable_or_leads_elsewhere(found):
    assert read_again(found) == profile()


def test_runner_keeps_its_login_if_the_file_no_longer_fits_the_chosen_namespace(tmp_path):
    def write(user):
        settings = profile(**{"sasl.username": user, "security.protocol": "SASL_SSL"}).settings
        file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        file.chmod(0o600)

    file, context = tmp_path / "runner.properties", click.Context(connect)
    context.meta[TYPED] = {"--command-config": file, "--namespace": "acme/prod"}
    write("runner@acme/prod")
    login = runner_login(context)
    first = login.profile
    write("runner@zeta/prod")
    assert login.read_again() == first
    with pytest.raises(click.UsageError, match="--namespace"):
        runner_login(context)
