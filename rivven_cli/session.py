"""What every command that talks to a broker shares: the chosen profile and its connection, made on first
use."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import copy
from dataclasses import replace
from functools import cached_property, wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any, Concatenate

import click

from rivven_cli.exits import CommandFailed, from_client_failure
from rivven_cli.pasted_commands import TYPED, add_typed_options
from rivven_cli.realm_notice import NOTICE, Reach, RealmNotice, reach_of
from rivven_client.failure_codes import FailureCode
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.known_realms import KnownRealms
from rivven_shared.realms import data_realm

if TYPE_CHECKING:
    from rivven_client.admin.connection_pools import HttpPools
    from rivven_client.admin.http import AdminApi
    from rivven_client.connection import Connection
    from rivven_client.formats.registry import RegistryApi
    from rivven_client.profile import Profile


TIMEOUT_S = 15.0


class CliSession:
    """The connection options of one call of the command."""

    def __init__(self, typed: Mapping[str, Any], reach: Reach = Reach.NONE, *, dry_run: bool = False) -> None:
        self._profile: str | None = typed.get("--profile")
        self._command_config: Path | None = typed.get("--command-config")
        self._tenant_and_namespace: tuple[str | None, str | None] = (
            typed.get("--tenant"),
            typed.get("--namespace"),
        )
        self.servers: str | None = typed.get("--bootstrap-server")
        self.admin_url: str | None = typed.get("--admin-url")
        self.timeout_s: float = typed.get("--timeout", TIMEOUT_S)
        self._sends_admin_token = True
        self._connection: Connection | None = None
        self._admin: AdminApi | None = None
        self._registry: RegistryApi | None = None
        self.notice = RealmNotice(self, reach, dry_run=dry_run)
        self._realms = KnownRealms()
        self._realms.before_request = self.notice.before_request
        self.unheard: set[int] = set()
        """The ids of the nodes that have not confirmed that they applied this command's revocation of
        access.
        """

    @property
    def connection(self) -> Connection:
        """The connection of the chosen profile; raises ProfileError."""
        if self._connection is None:
            from rivven_client.connection import Connection
            from rivven_client.profile import ProfileError

            found = self._find_profile()
            try:
                found.check_realm()
            except ProfileError as error:
                raise click.UsageError(f"--namespace or --tenant: {error}.") from None
            settings = {**_login_timeout_settings(self.timeout_s), **found.settings}
            self._connection = Connection(replace(found, settings=settings), self.timeout_s)
            self._connection.http_pools = self._http_pools
            self._connection.before_first_client = self.notice.before_kafka_client
        return self._connection

    @property
    def profile(self) -> Profile:
        """The chosen profile; raises ProfileError."""
        return self._find_profile()

    @cached_property
    def _http_pools(self) -> HttpPools:
        from rivven_client.admin.connection_pools import HttpPools

        return HttpPools(self._find_profile(), self._realms)

    @property
    def admin(self) -> AdminApi:
        """The Admin API of the chosen profile; raises ProfileError or ClientFailed."""
        if self._admin is None:
            from rivven_client.admin.http import AdminApi

            self._admin = AdminApi(self._find_profile(), self.timeout_s, self._http_pools)
            self._admin.unheard = self.unheard
        return self._admin

    def find_realm(self, *, kafka_first: bool = False) -> str:
        """Returns the tenant or namespace in which the command acts, or "" for the root.

        It asks the Admin API if the profile has one. `kafka_first` asks that only if the Kafka login fails.
        Raises ProfileError or ClientFailed.
        """
        profile = self._find_profile()
        if profile.admin_url and not kafka_first:
            return self.admin.find_realm()
        try:
            kafka = self.find_kafka_realm()
        except ClientFailed, click.UsageError:  # A token for a whole tenant opens no Kafka connection.
            with suppress(ClientFailed):
                return self.admin.find_realm()
            raise
        return profile.named_realm if data_realm(profile.named_realm) == kafka else kafka

    def find_kafka_realm(self, *, new_connection: bool = False) -> str:
        """Returns the namespace of the Kafka login, or "" for the root. Raises ProfileError or ClientFailed.

        `new_connection` leaves no administration client open, for commands that need none.
        """
        from rivven_client import kafka_realm

        connection = self.connection
        profile = connection.profile
        if new_connection:
            seconds = self.timeout_s / 3 if profile.looks_like_root else self.timeout_s
            found = kafka_realm.find_realm_apart(self._realms, profile, seconds)
        else:
            connection.admin()  # The first client makes the notice ask the same question.
            found = kafka_realm.find_realm(self._realms, connection)
        if found is not None:
            return found
        with suppress(ClientFailed):  # Kafka's protocol has not told it.
            return data_realm(self.admin.find_realm())
        return profile.named_realm if "/" in profile.named_realm else ""  # In Kafka, `bob@corp` is a name.

    def discover_admin(self) -> AdminApi:
        """Returns the Admin API, and asks the broker for its address if the profile has none, as a Kafka
        client's file does not, or if --bootstrap-server names another cluster than the profile's.

        Raises ProfileError or ClientFailed.
        """
        if self._has_only_typed_servers and self._names_other_cluster():
            return self.discover_admin_of_connection()
        if not self._find_profile().admin_url:
            self._ask_for_admin_url()
        return self.admin

    def discover_admin_of_connection(self) -> AdminApi:
        """Returns the Admin API for a result that also has facts from `connection`, and so must be about the
        same cluster and user. Raises ProfileError or ClientFailed."""
        if self._has_only_typed_servers or self._stored_profile().shares_admin_token:
            self._sends_admin_token = False
            self._admin = None
        if self._has_only_typed_servers or not self._find_profile().admin_url:
            self._ask_for_admin_url()
        return self.admin

    @property
    def _has_only_typed_servers(self) -> bool:
        """Whether the brokers are from --bootstrap-server, and the Admin API's settings from a profile."""
        return bool(self.servers) and not self.admin_url

    def _ask_for_admin_url(self) -> None:
        from rivven_client.admin.discovery import find_admin_url

        self.admin_url = find_admin_url(self._stored_profile(), self.timeout_s)

    def _names_other_cluster(self) -> bool:
        """Whether --bootstrap-server is known not to belong to the profile's Admin API settings.

        It may be another node of the same cluster, for which the profile's address and token still hold.
        """
        from rivven_cli.output import warn
        from rivven_client.admin.discovery import find_cluster_id
        from rivven_client.profile import ProfileError, find_profile

        try:
            own = find_profile(command_config=self._command_config, profile=self._profile)
        except ProfileError:  # The profile names no brokers, so the typed ones are its own.
            return False
        if own.servers == self.servers or not (own.admin_url or own.admin_token):
            return False
        seconds = self.timeout_s / 3
        try:
            return find_cluster_id(own, seconds) != find_cluster_id(self._stored_profile(), seconds)
        except ClientFailed as failure:
            warn(
                f"warning: using the Admin API settings of {own.name}, although {self.servers} may be"
                f" another cluster: {failure.reason}"
            )
            return False

    @property
    def registry(self) -> RegistryApi:
        """The schema registry of the chosen profile; raises ProfileError or ClientFailed."""
        if self._registry is None:
            from rivven_cli.output import warn
            from rivven_client.formats.registry import RegistryApi

            self._registry = RegistryApi(self._find_profile(), self.timeout_s, self._http_pools)
            self._registry.on_warning = lambda text: warn(f"warning: {text}")
        return self._registry

    @property
    def may_be_a_tenant(self) -> bool:
        """Whether the profile names a tenant, or has a token. It asks no broker."""
        from rivven_client.profile import ProfileError

        try:
            found = self._find_profile()
        except ProfileError:
            return False
        return bool(found.admin_token or found.login_token or found.named_realm)

    def client_ids(self) -> dict[str, str]:
        """The profile's `group.id` and `transactional.id`, also those of a Java application's file."""
        from rivven_client.profile import read_text
        from rivven_client.properties import properties

        names, settings = ("group.id", "transactional.id"), self._find_profile().settings
        if (file := self._command_config) is not None and file.is_file():
            # Of a Java application's file, the profile has only the connection settings.
            left = (each for each in properties(read_text(file, "latin-1")) if each.name not in settings)
            settings = {**settings, **{each.name: each.unescaped() for each in left if each.name in names}}
        return {name: settings[name] for name in names if settings.get(name)}

    def with_short_timeout(self, seconds: float) -> CliSession:
        """Returns a session for side questions to the Admin API, which waits for at most `seconds`."""
        other = copy(self)
        other.timeout_s = min(seconds, self.timeout_s)
        other._admin = None
        return other

    def logs_in_as(self, user: str) -> bool:
        """Whether calls of the Admin API use this user's password."""
        profile = self._find_profile()
        return not profile.admin_token and user in (profile.settings.get("sasl.username"), profile.login[0])

    def admin_with_timeout(self, seconds: float) -> AdminApi:
        """Returns an Admin API client for slow calls, which waits for `seconds` or a longer --timeout."""
        from rivven_client.admin.http import AdminApi

        return AdminApi(self._find_profile(), max(seconds, self.timeout_s), self._http_pools).unhurried()

    def with_unconfirmed_nodes(self, output: str, facts: Mapping[str, Any]) -> Mapping[str, Any]:
        """Adds to a command's JSON or YAML result the nodes that have not confirmed its revocation of access,
        as `unheard_nodes`.

        For table output, `warn_of_unconfirmed_nodes` reports them.
        """
        if output == "table" or not self.unheard:
            return facts
        return {**facts, "unheard_nodes": sorted(self.unheard)}

    def warn_of_unconfirmed_nodes(self) -> None:
        for node in sorted(self.unheard):
            from rivven_cli.output import warn

            warn(
                f"node {node} has not heard of this change. If it runs but is cut off, it accepts what was"
                " revoked until it returns, you stop it, or `cluster.isolated: stop` takes effect."
            )

    def hint_for(self, failure: ClientFailed, ctx: click.Context) -> str:
        """Returns a hint for a failure that fits what the command has tried, or "" if the failure's
        general hint is to be used."""
        if failure.hint:
            return failure.hint
        if failure.kind is FailureKind.DENIED:
            from rivven_cli.error_hints import denial_hint, required_rights

            if needs := required_rights(_name_command(ctx), ctx.params, failure):
                return denial_hint(self._find_profile(), self.timeout_s / 3, needs)
        elif failure.kind is FailureKind.UNREACHABLE and self._admin and self._admin.url in failure.reason:
            from rivven_client.admin.http import NEEDS_ADMIN_SECTION

            return f"{failure.kind.value} If so: {NEEDS_ADMIN_SECTION}"
        elif failure.kind is FailureKind.AUTHENTICATION:
            from rivven_cli.error_hints import login_hint

            if "mechanisms:" in failure.reason:
                return "change the broker's setting, or sasl.mechanism in the client's"
            user, own = self._stored_profile().login
            if any(self._tenant_and_namespace) and user and not own:
                tenant = self._find_profile().realm.partition("/")[0]
                return (
                    f"--tenant and --namespace log in as the user {user} of the tenant {tenant}, and an "
                    f"operator's login does not act inside a tenant: use a profile of one of its users, or "
                    f"run `rivven tenant describe {tenant}` without these options"
                )
            if failure.code != FailureCode.SOURCE_REGISTRY_FAILED:  # Its login comes from --from-*.
                return login_hint(self._find_profile())
        return ""

    def _stored_profile(self) -> Profile:
        from rivven_client.profile import find_profile

        found = find_profile(command_config=self._command_config, profile=self._profile, servers=self.servers)
        return found if self._sends_admin_token else replace(found, admin_token="")

    def _find_profile(self) -> Profile:
        from rivven_client.profile import ProfileError

        found = self._stored_profile()
        try:
            found = found.in_realm(*self._tenant_and_namespace)
        except ProfileError as error:
            raise click.UsageError(f"--namespace or --tenant: {error}.") from None
        return replace(found, admin_url=self.admin_url) if self.admin_url else found


def _login_timeout_settings(timeout_s: float) -> dict[str, str]:
    """Settings with which a login may take all of --timeout. librdkafka has shorter limits of its own."""
    wait_ms = round(timeout_s * 1000) + 1_000  # so that the command's own deadline comes first
    request_ms = min(wait_ms, 300_000)  # the most that librdkafka takes
    return {
        "socket.connection.setup.timeout.ms": str(wait_ms),
        "api.version.request.timeout.ms": str(request_ms),
        "socket.timeout.ms": str(max(request_ms, 60_000)),
        # Refresh often: a hung node fails no connection, so nothing else reveals a new leader.
        "topic.metadata.refresh.interval.ms": "3000",
        "metadata.max.age.ms": "900000",
    }


def connection_option_callback(flag: str) -> Callable[[click.Context, click.Parameter, Any], None]:
    """Returns a click callback that stores the value of the connection option `flag` for the session."""

    def callback(ctx: click.Context, _option: click.Parameter, value: Any) -> None:
        if value is not None:
            ctx.meta.setdefault(TYPED, {})[flag] = value

    return callback


def _name_command(ctx: click.Context) -> str:
    """Returns the words of the running command, such as "topic delete", also if an alias was typed."""
    return " ".join([*ctx.command_path.split()[1:-1], ctx.command.name or ""])


def session_of(ctx: click.Context) -> CliSession:
    """Returns a `CliSession` with the connection options that click has parsed so far."""
    return CliSession(ctx.meta.get(TYPED, {}))


def pass_session[**P, Result](function: Callable[Concatenate[CliSession, P], Result]) -> Callable[P, Result]:
    """Decorates a command so that it receives a `CliSession` built from the connection options."""

    @wraps(function)
    def command(*arguments: P.args, **options: P.kwargs) -> Result:
        ctx = click.get_current_context()
        reach = reach_of(_name_command(ctx), has_group=ctx.params.get("group") is not None)
        session = CliSession(ctx.meta.get(TYPED, {}), reach, dry_run=bool(ctx.params.get("dry_run")))
        ctx.meta[NOTICE] = session.notice
        ctx.call_on_close(session.warn_of_unconfirmed_nodes)
        try:
            return function(session, *arguments, **options)
        except ClientFailed as failure:
            failed = from_client_failure(failure)
            failed.hint = session.hint_for(failure, ctx) or failed.hint
        except CommandFailed as raised:
            failed = raised
        raise CommandFailed(add_typed_options(failed.reason), add_typed_options(failed.hint), failed.code)

    vars(command)["connects"] = True
    return command


def needs_connection(command: click.Command) -> bool:
    """Whether the click command connects to a broker, which shows in its taking a `CliSession`."""
    return hasattr(command.callback, "connects")
