"""The entry point: global options, the list of commands, and the one place where errors become lines and
exit codes."""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence

import click

from rivven_cli.connect_options import connection_options
from rivven_cli.exits import CommandFailed, Exit, from_client_failure, print_error
from rivven_cli.lazy_group import LazyCommand, LazyGroup
from rivven_client.error_wording import from_system
from rivven_client.failures import ClientFailed
from rivven_client.profile import NoProfile, ProfileError
from rivven_shared.file_owners import why_denied, with_ownership_hint

SECTIONS = {
    "Everyday": {
        "server": LazyCommand(
            "rivven_cli.commands.server", "server", "Run a broker, or prepare one (server init)."
        ),
        "topic": LazyCommand(
            "rivven_cli.commands.topic", "topic", "Create, list, describe, alter and delete topics."
        ),
        "produce": LazyCommand("rivven_cli.produce.commands", "produce", "Write records to a topic."),
        "consume": LazyCommand("rivven_cli.consume.commands", "consume", "Read records from topics."),
        "group": LazyCommand(
            "rivven_cli.commands.group", "group", "Manage consumer, share and streams groups."
        ),
        "query": LazyCommand("rivven_cli.query.commands", "query", "Query topics with SQL."),
        "schema": LazyCommand(
            "rivven_cli.schema.commands", "schema", "Create, check, describe and delete schemas."
        ),
        "demo": LazyCommand("rivven_cli.commands.demo", "demo", "Fill a development broker with examples."),
    },
    "Setup": {
        "setup": LazyCommand(
            "rivven_cli.setup.commands", "setup", "Generate production configuration and certificates."
        ),
        "profile": LazyCommand(
            "rivven_cli.commands.profile", "profile", "Store addresses and credentials as profiles."
        ),
        "config": LazyCommand("rivven_cli.commands.config", "config", "Check and show configuration."),
        "apply": LazyCommand(
            "rivven_cli.commands.apply", "apply", "Make topics, users and permissions match a file."
        ),
        "export": LazyCommand(
            "rivven_cli.commands.apply", "export", "Print all resources as a file for apply."
        ),
        "completion": LazyCommand(
            "rivven_cli.commands.completion", "completion", "Print the completion script of a shell."
        ),
        "version": LazyCommand("rivven_cli.commands.version", "version", "Print the version."),
    },
    "Diagnosis": {
        "doctor": LazyCommand(
            "rivven_cli.doctor.commands", "doctor", "Diagnose why a client fails, and how to fix it."
        ),
        "debug": LazyCommand(
            "rivven_cli.debug.commands", "debug", "Write a support bundle; change log levels."
        ),
        "top": LazyCommand(
            "rivven_cli.commands.top", "top", "Watch topics, groups with lag, and connections."
        ),
        "bench": LazyCommand(
            "rivven_cli.bench.commands", "bench", "Measure a cluster's throughput and latency."
        ),
        "log": LazyCommand(
            "rivven_cli.commands.log", "log", "Verify and dump log files of a stopped broker."
        ),
    },
    "Data": {
        "rules": LazyCommand(
            "rivven_cli.rules.commands", "rules", "Validate records, mask fields, find personal data."
        ),
        "queue": LazyCommand("rivven_cli.commands.queue", "queue", "Create a work queue."),
        "cache": LazyCommand(
            "rivven_cli.commands.cache", "cache", "Create caches; get, put and remove their entries."
        ),
        "transaction": LazyCommand(
            "rivven_cli.commands.transaction", "transaction", "List and abort transactions, and delete ids."
        ),
        "transform": LazyCommand(
            "rivven_cli.transform.commands", "transform", "Deploy Wasm modules that transform records."
        ),
        "wasm": LazyCommand(
            "rivven_cli.commands.wasm", "wasm", "Sign, import and revoke the modules of transforms."
        ),
        "source": LazyCommand(
            "rivven_cli.commands.source", "source", "Show the state and lag of source connectors."
        ),
        "connect": LazyCommand(
            "rivven_cli.commands.connect", "connect", "Run signed transforms and source connectors."
        ),
    },
    "Authentication": {
        "whoami": LazyCommand("rivven_cli.commands.rbac", "whoami", "Show your authenticated principal."),
        "user": LazyCommand("rivven_cli.commands.user", "user", "Create, change, list and delete users."),
        "auth": LazyCommand(
            "rivven_cli.auth.commands", "auth", "Hash passwords, try logins, and manage API tokens."
        ),
        "session": LazyCommand(
            "rivven_cli.commands.sessions", "session", "List and close the sessions of clients."
        ),
        "revocation": LazyCommand(
            "rivven_cli.commands.revocation", "revocation", "Revoke certificates and JWTs."
        ),
    },
    "Authorization": {
        "role": LazyCommand(
            "rivven_cli.commands.role", "role", "Create roles; grant them to users and groups."
        ),
        "acl": LazyCommand("rivven_cli.commands.acl", "acl", "Create, list and delete ACLs."),
        "authz": LazyCommand(
            "rivven_cli.authz.commands", "authz", "Explain and test authorization decisions."
        ),
        "policy": LazyCommand(
            "rivven_cli.commands.policy", "policy", "Check Cedar policies, and list the active ones."
        ),
    },
    "Tenants and quotas": {
        "tenant": LazyCommand(
            "rivven_cli.tenant.commands", "tenant", "Create, list, suspend and erase tenants."
        ),
        "namespace": LazyCommand(
            "rivven_cli.commands.namespace", "namespace", "Manage namespaces: a tenant's virtual clusters."
        ),
        "rbac": LazyCommand(
            "rivven_cli.commands.rbac", "rbac", "Manage a tenant's policies, and who has its roles."
        ),
        "quota": LazyCommand("rivven_cli.commands.quota", "quota", "Alter, list and delete quotas."),
    },
    "Clusters": {
        "cluster": LazyCommand(
            "rivven_cli.cluster.commands", "cluster", "Show, grow, shrink and repair a cluster."
        ),
        "bridge": LazyCommand(
            "rivven_cli.bridge.commands", "bridge", "Copy topics and offsets from another cluster."
        ),
        "remote": LazyCommand(
            "rivven_cli.commands.remote", "remote", "Show and verify tiered storage and the backup."
        ),
    },
    "Encryption and audit": {
        "tls": LazyCommand("rivven_cli.tls.commands", "tls", "Create, inspect and verify certificates."),
        "keys": LazyCommand("rivven_cli.keys.commands", "keys", "Manage the keys of encrypted storage."),
        "erase": LazyCommand(
            "rivven_cli.erase.commands", "erase", "Erase one person's records, with signed proof."
        ),
        "audit": LazyCommand(
            "rivven_cli.audit.commands", "audit", "Verify, follow, search and export audit logs."
        ),
    },
}
"""The commands under the headings of --help."""

COMMANDS = {name: entry for section in SECTIONS.values() for name, entry in section.items()}


def _version(ctx: click.Context, _option: click.Parameter, wanted: bool) -> None:
    if wanted:
        from rivven import __version__

        click.echo(f"rivven {__version__}")
        ctx.exit()


@click.group(
    cls=LazyGroup,
    sections=SECTIONS,
    params=connection_options(),
    no_args_is_help=True,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.option(
    "--version", is_flag=True, is_eager=True, expose_value=False, callback=_version, help="Print the version."
)
def cli() -> None:
    """Rivven, an event streaming broker that implements the Kafka protocol.

    Commands that talk to a broker take the address and the user from --command-config, --profile, the default
    profile, or the development server's ./data/dev/client.properties, in this order. Connection options may
    come before or after the command.
    """


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the command and exit with its code."""
    sys.exit(run(arguments))


def run(arguments: Sequence[str] | None = None) -> int:
    """Run the command; errors are written to standard error as one line and a hint. Returns the exit code."""
    try:
        result = cli.main(args=arguments, prog_name="rivven", standalone_mode=False)
    except click.exceptions.Exit as ended:
        return ended.exit_code
    except click.UsageError as error:
        if type(error).__name__ == "NoArgsIsHelpError":  # click 8.1 lacks the class.
            error.show()
            return Exit.USAGE
        where = error.ctx.command_path if error.ctx is not None else "rivven"
        unreadable = re.search(r" '(.+)' is not readable\.$", error.message)
        hint = (unreadable and why_denied(unreadable[1])) or f"see `{where} --help`"
        return _fail(CommandFailed(error.format_message(), hint, Exit.USAGE))
    except click.ClickException as error:
        return _fail(CommandFailed(error.format_message()))
    except click.Abort, KeyboardInterrupt:
        return Exit.INTERRUPTED
    except ClientFailed as failure:
        return _fail(from_client_failure(failure))
    except NoProfile as error:
        hint = (
            "store the broker's address with `rivven profile create`, or give --bootstrap-server,"
            " --command-config or --profile; `rivven server --dev` starts a development broker"
        )
        return _fail(CommandFailed(str(error), hint, Exit.CONFIG))
    except ProfileError as error:
        hint = "check the client file or the profile; `rivven profile list` shows the profiles"
        return _fail(CommandFailed(str(error), hint, Exit.CONFIG))
    except CommandFailed as failed:
        return _fail(failed)
    except BrokenPipeError:
        # The reader of our output has gone (`rivven ... | head`); Python would complain once more at exit.
        sys.stdout = None
        return Exit.OK
    except OSError as error:
        if error.filename is None:  # Only its traceback tells what failed.
            raise
        return _fail(CommandFailed(str(error)))
    if result == 0 and _lacks_a_command(sys.argv[1:] if arguments is None else arguments):
        return Exit.USAGE  # click 8.1 prints the help, and calls that a success.
    return result if isinstance(result, int) else Exit.OK


def _lacks_a_command(words: Sequence[str]) -> bool:
    found: click.Command | None = cli
    for word in words:
        found = found.get_command(click.Context(found), word) if isinstance(found, click.Group) else None
    return found is not None and found.no_args_is_help


def _fail(failed: CommandFailed) -> int:
    from rivven.text import hide_secrets, visible

    reason, hint = with_ownership_hint(failed.reason, failed.hint)
    reason = hide_secrets(" ".join(from_system(reason).split()))
    print_error(visible(f"rivven: {reason}"))
    if hint:
        print_error(visible(f"  hint: {hide_secrets(hint)}"))
    return failed.code


if __name__ == "__main__":
    main()
