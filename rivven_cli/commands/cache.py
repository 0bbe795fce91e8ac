"""`rivven cache`: create, list and delete caches; get, put and remove their entries."""

from __future__ import annotations

import os
import sys
from base64 import b64encode

import click

from rivven.text import visible
from rivven_cli.effects import warn_of_effects
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import (
    confirm,
    dry_run_option,
    output_option,
    report_done,
    report_dry_run,
    show_rows,
    yes_option,
)
from rivven_cli.session import CliSession, pass_session
from rivven_cli.unit_options import DURATION_MS
from rivven_client.admin import rest


@click.group()
def cache() -> None:
    """Create caches; get, put and remove their entries."""


@cache.command("create")
@click.argument("name")
@click.option(
    "--ttl", "ttl_ms", required=True, type=DURATION_MS, help="The maximum lifetime of an entry: 30s, 1h, 7d."
)
@click.option("--partitions", "-p", type=click.IntRange(1), help="The broker's default if not given.")
@output_option
@pass_session
def create(session: CliSession, name: str, ttl_ms: int, partitions: int | None, output: str) -> None:
    """Create a cache, which is the topic cache.NAME."""
    from rivven_client.admin.topics import create_topic
    from rivven_client.cache import TOPIC_PREFIX, cache_settings

    topic = TOPIC_PREFIX + name
    create_topic(session.connection, topic, partitions, cache_settings(ttl_ms), validate_only=False)
    report_done(output, f"cache {name} created", {"cache": name, "topic": topic, "ttl_ms": ttl_ms})


@cache.command("list")
@output_option
@pass_session
def list_(session: CliSession, output: str) -> None:
    """List caches."""
    from rivven_client.admin.topics import list_topics
    from rivven_client.cache import TOPIC_PREFIX

    rows = [
        {"name": topic.name.removeprefix(TOPIC_PREFIX), "topic": topic.name, "partitions": topic.partitions}
        for topic in list_topics(session.connection)
        if topic.name.startswith(TOPIC_PREFIX)
    ]
    show_rows(output, rows, ("name", "topic", "partitions"))


@cache.command("delete")
@click.argument("name")
@yes_option
@dry_run_option
@output_option
@pass_session
def delete(session: CliSession, name: str, yes: bool, dry_run: bool, output: str) -> None:
    """Delete a cache with all its entries."""
    from rivven_cli.topic_effects import find_deletion_effects, preview_deletion
    from rivven_client.admin import dry_runs
    from rivven_client.admin.topics import delete_topic
    from rivven_client.cache import TOPIC_PREFIX

    topic = TOPIC_PREFIX + name
    if dry_run:
        records = dry_runs.delete_topic(session.connection, topic)[1]
        warn_of_effects(find_deletion_effects(session.connection, [topic], counted=False))
        report_dry_run(
            output, f"delete cache {name} with {records} records", {"cache": name, "records": records}
        )
        return
    preview_deletion(session, [topic], yes=yes)
    confirm(f"Delete cache {name} with all its entries?", yes)
    delete_topic(session.connection, topic)
    report_done(output, f"cache {name} deleted", {"cache": name, "deleted": True})


@cache.command("get")
@click.argument("name")
@click.argument("key")
@output_option
@pass_session
def get(session: CliSession, name: str, key: str, output: str) -> None:
    """Print a key's value: as it is into a pipe or file, and as text on a terminal."""
    from rivven_client.cache import entry_names

    value = rest.get_cache_entry(session.admin, *entry_names(name, key))
    if value is None:
        raise CommandFailed("this key has no value in the cache", code=Exit.NOT_FOUND)
    text = value.decode(errors="backslashreplace")
    if output != "table":
        report_done(
            output, "", {"cache": name, "key": key, "value": text, "value_base64": b64encode(value).decode()}
        )
    elif sys.stdout.isatty():
        click.echo(visible(text))
    else:
        click.echo(value, nl=False)


@cache.command("put")
@click.argument("name")
@click.argument("key")
@click.argument("value", required=False)
@click.option("--ttl", type=DURATION_MS, help="The entry's lifetime; at most and by default the cache's TTL.")
@output_option
@pass_session
def put(session: CliSession, name: str, key: str, value: str | None, ttl: int | None, output: str) -> None:
    """Store VALUE, or else the standard input, under a key of a cache."""
    from rivven_client.cache import entry_names

    query = None if ttl is None else {"ttl": f"{ttl}ms"}
    content = sys.stdin.buffer.read() if value is None else os.fsencode(value)
    rest.put_cache_entry(session.admin, *entry_names(name, key), body=content, query=query)
    report_done(output, f"{len(content)} bytes stored", {"cache": name, "key": key, "bytes": len(content)})


@cache.command("remove")
@click.argument("name")
@click.argument("key")
@dry_run_option
@output_option
@pass_session
def remove(session: CliSession, name: str, key: str, dry_run: bool, output: str) -> None:
    """Remove a key's value, if it has one."""
    from rivven_client.cache import entry_names

    if dry_run:
        rest.delete_cache_entry(session.admin.dry_run(), *entry_names(name, key))
        report_dry_run(output, f"remove the value of {key}, if it has one", {"cache": name, "key": key})
        return
    rest.delete_cache_entry(session.admin, *entry_names(name, key))
    report_done(output, "removed", {"cache": name, "key": key, "removed": True})
