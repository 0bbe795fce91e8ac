"""`rivven demo`: fills a development broker with a masked topic, two tenants and some traffic."""

from __future__ import annotations

import json
import shlex
import shutil
import sys
from pathlib import Path

import click

from rivven_cli.client_directory import write_directory
from rivven_cli.current_addresses import with_current_addresses
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import output_option, report_done, warn
from rivven_cli.passwords import generated_password
from rivven_cli.pasted_commands import typed_options
from rivven_cli.session import CliSession, pass_session
from rivven_client.admin import rest
from rivven_client.administration import Admin
from rivven_client.failures import ClientFailed
from rivven_client.profile import Profile, read_properties
from rivven_client.sync import PipelinedClient

ORDERS, CLICKS, GROUP, SUBJECT = "demo-orders", "demo-clicks", "demo-shipping", "demo-orders-value"
MASK = {
    "name": "demo-cards",
    "topics": [ORDERS],
    "type": "MaskField",
    "config": {"when": "read", "fields": ["card"], "mask_patterns": {"card": "****-****-****-{last4}"}},
}
SCHEMA = {"type": "object", "properties": {"id": {"type": "integer"}, "card": {"type": "string"}}}
READERS = {
    "billing": {f"topic:{ORDERS}": ["consume"], f"rule:{MASK['name']}": ["unmask"]},
    "analyst": {f"topic:{ORDERS}": ["consume"]},
}
ERASERS = "demo-erasers"
TENANTS = "acme", "zeta"
OWNERSHIP_LABEL = "Made by `rivven demo`."
"""The description of the demo's roles. A later run knows from it that the `demo-` names are its own."""
RECORDS = 100


@click.command()
@click.option(
    "--force",
    is_flag=True,
    help="Run against any broker, and take over existing resources that have the demo's names.",
)
@output_option
@pass_session
def demo(session: CliSession, force: bool, output: str) -> None:
    """Fill a development broker with a masked topic, two tenants and some traffic.

    All names begin with demo-. Every further run adds records, and renews the demo's passwords.
    """
    operator = session.connection.profile
    development = _development_directory(operator)
    if development is None and not force:
        reason = f"{operator.servers} is not a development broker"
        raise CommandFailed(
            reason, "start a development broker with `make run`, or add --force", Exit.REFUSED
        )
    directory = Path("rivven-demo") if development is None else development / "demo"
    with Admin(given=operator, timeout_s=session.timeout_s) as admin:
        existing = _existing_resources(admin)
        repeated = any(role["description"] == OWNERSHIP_LABEL for role in rest.list_roles(admin.api))
        if existing and not repeated and not force:
            reason = f"the demo's names are in use: {', '.join(sorted(existing))}"
            raise CommandFailed(reason, "add --force to let the demo take over these names", Exit.EXISTS)
        logins = _create_readers(admin, existing) | _create_tenants(admin, existing)
        files = {name: directory / f"{name}.properties" for name in logins}
        current = with_current_addresses(operator, session.timeout_s / 3)
        for name, login in logins.items():
            write_directory(directory, current, *login, replacing=files[name].name)
        _fill_root(admin, existing)
        _allow_erasure(admin, existing)
    for name in TENANTS:
        _fill_tenant(name, read_properties(files[name]), session.timeout_s)
    console = f"{operator.admin_url.partition(',')[0]}/console"
    facts = {"console": console, "logins": {name: str(file) for name, file in files.items()}}
    report_done(output, _next_steps(files, console, operator), facts)


def _development_directory(profile: Profile) -> Path | None:
    """Returns the folder `dev` of a development broker, if the client profile trusts only that broker's
    certificate authority."""
    authority = Path(profile.settings.get("ssl.ca.location", ""))
    encrypted = profile.settings.get("security.protocol", "").upper() == "SASL_SSL"
    if encrypted and authority.match("dev/ca.crt") and authority.with_name("ca.key").is_file():
        return authority.parent
    return None


def _existing_resources(admin: Admin) -> set[str]:
    """Returns those of the demo's resources that the broker has, as `KIND NAME`."""
    readers = {f"demo-{name}" for name in READERS}
    found = {
        "topic": {topic.name for topic in admin.topics()} & {ORDERS, CLICKS},
        "group": {group.group for group in admin.groups()} & {GROUP},
        "user": {user.user for user in admin.users()} & readers,
        "role": {role["name"] for role in rest.list_roles(admin.api)} & {*readers, ERASERS},
        "rule": {rule["name"] for rule in rest.get_rules(admin.api)["rules"]} & {MASK["name"]},
        "tenant": {tenant["name"] for tenant in rest.list_tenants(admin.api)}
        & {f"demo-{name}" for name in TENANTS},
    }
    return {f"{kind} {name}" for kind, names in found.items() for name in names}


def _create_readers(admin: Admin, existing: set[str]) -> dict[str, tuple[str, str]]:
    """Creates the demo's users that read the masked topic, and returns each one's name and new password."""
    logins = {}
    for reader, permissions in READERS.items():
        name, password = f"demo-{reader}", generated_password()
        if f"role {name}" in existing:
            admin.delete_role(name)
        admin.create_role(name, permissions, OWNERSHIP_LABEL)
        admin.put_user(name, password)
        admin.grant(name, f"user:{name}")
        logins[reader] = name, password
    return logins


def _create_tenants(admin: Admin, existing: set[str]) -> dict[str, tuple[str, str]]:
    """Creates the demo's tenants, and returns the user name and new password of each one's administrator."""
    logins = {}
    for tenant in TENANTS:
        name = f"demo-{tenant}"
        if f"tenant {name}" in existing:
            answer = admin.recover_admin(name, "alice")
        else:
            answer = admin.create_tenant(name, admin="alice", quotas={"topics": 100})
        logins[tenant] = f"alice@{name}/default", answer["password"]
    return logins


def _fill_root(admin: Admin, existing: set[str]) -> None:
    for topic, partitions in (ORDERS, 1), (CLICKS, 3):
        if f"topic {topic}" not in existing:
            admin.create_topic(topic, partitions=partitions)
    admin.add_data_rules([MASK])
    try:
        if not admin.subjects(SUBJECT):
            admin.register_schema(SUBJECT, json.dumps(SCHEMA), "JSON")
    except ClientFailed as failure:  # The registry is an optional extra.
        warn(f"the demo has no schema: {failure.reason}")
    with PipelinedClient(given=admin.connection.profile) as producer:
        for number in range(1, RECORDS + 1):
            producer.submit(ORDERS, json.dumps({"id": number, "card": f"4111-1111-1111-{1233 + number}"}))
            producer.submit(CLICKS, json.dumps({"page": f"/teas/{number % 7}"}), key=f"visitor-{number % 9}")
    if f"group {GROUP}" not in existing:
        admin.reset_group(GROUP, ORDERS, RECORDS // 2)


def _allow_erasure(admin: Admin, existing: set[str]) -> None:
    """Lets the demo's user erase. Not even a super user may, without a role that names the right."""
    try:
        admin.alter_topic(CLICKS, {"erasure.enable": "true"})
        if f"role {ERASERS}" in existing:
            admin.delete_role(ERASERS)
        admin.create_role(ERASERS, {f"topic:{CLICKS}": ["erase"]}, OWNERSHIP_LABEL)
        admin.grant(ERASERS, rest.whoami(admin.api)["principal"])
    except ClientFailed as failure:  # The cluster's level may be too low.
        warn(f"{CLICKS} cannot show erasure: {failure.reason}")


def _fill_tenant(name: str, profile: Profile, timeout_s: float) -> None:
    with Admin(given=profile, timeout_s=timeout_s) as admin:
        if "orders" not in {topic.name for topic in admin.topics()}:
            admin.create_topic("orders", partitions=1)
    with PipelinedClient(given=profile) as producer:
        for number in range(1, RECORDS + 1):
            producer.submit("orders", json.dumps({"id": number, "shop": name}))


def _next_steps(files: dict[str, Path], console: str, operator: Profile) -> list[str]:
    rivven = "rivven" if shutil.which("rivven") else shlex.quote(sys.argv[0])
    found_by = "--command-config" if Path(operator.name).is_file() else "--profile"
    where = shlex.join(typed_options() or [found_by, operator.name])

    def consume(topic: str, login: str) -> str:
        file = files[login].relative_to(Path.cwd()) if Path.cwd() in files[login].parents else files[login]
        return f"    {rivven} consume {topic} --from-beginning -n 1 --command-config {shlex.quote(str(file))}"

    return [
        "One topic, two readers. Only billing sees the card number:",
        *(consume(ORDERS, name) for name in READERS),
        "Two tenants, each with its own topic `orders`:",
        *(consume("orders", name) for name in TENANTS),
        "A consumer group with lag:",
        f"    {rivven} group describe {GROUP} {where}",
        "What erasing one visitor would remove:",
        f"    {rivven} erase {CLICKS} --key visitor-7 --dry-run {where}",
        f"The console shows all of it: {console}",
    ]
