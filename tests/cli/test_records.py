"""Records through `rivven produce` and `rivven consume`: lines, files, JSON there and back, formats."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from rivven_cli.main import run
from rivven_client.producer import bulk
from tests.interop.reference import Reference
from tests.interop.samples import samples
from tests.shipped.broker import RIVVEN
from tests.shipped.command import execute
from tests.shipped.connection import Connection


class Cli:
    """The command with the client file of one user; bytes in and out."""

    def __init__(self, connection: Connection, directory: Path) -> None:
        self.file = connection.librdkafka_file(directory / "client.properties")

    def __call__(self, *arguments: object, content: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        return execute(
            [RIVVEN, "--command-config", self.file, *map(str, arguments)], input=content, text=False
        )

    def ok(self, *arguments: object, content: bytes = b"") -> bytes:
        done = self(*arguments, content=content)
        assert done.returncode == 0, done.stderr
        return done.stdout


@pytest.fixture
def cli(user: Connection, tmp_path: Path) -> Cli:
    return Cli(user, tmp_path)


@pytest.mark.medium
def test_produce_command_accepts_the_json_that_consume_prints(
    cli: Cli, reference: Reference, make_topic: Callable[..., str]
) -> None:
    source, copy, kept = make_topic(3, "-from"), make_topic(3, "-to"), make_topic(3, "-kept")
    from confluent_kafka import Producer

    producer = Producer(reference.connection.librdkafka())
    sent = samples(corner_cases=True)
    for number, one in enumerate(sent):
        producer.produce(
            source,
            one.value,
            one.key,
            headers=list(one.headers),
            timestamp=one.timestamp,
            partition=number % 3,
        )
    assert producer.flush(20) == 0
    printed = cli.ok("consume", source, "--from-beginning", "--exit-at-end", "-o", "json")
    cli.ok("produce", copy, "--json", content=printed)
    assert sorted(reference.read(copy), key=repr) == sorted(sent, key=repr)
    cli.ok("produce", kept, "--json", "--keep-partitions", content=printed)
    assert reference.read(kept) == reference.read(source)


@pytest.mark.medium
def test_produce_command_writes_many_lines_from_files_and_pipes_once_and_in_order(
    cli: Cli, reference: Reference, topic: str, tmp_path: Path
) -> None:
    lines = [b"%d" % number for number in range(60_000)]
    (tmp_path / "one").write_bytes(b"\n".join(lines[:30_000]))
    (tmp_path / "two").write_bytes(b"\r\n".join(lines[30_000:]) + b"\r\n")
    done = json.loads(
        cli.ok("produce", topic, "--file", tmp_path / "one", "--file", tmp_path / "two", "-o", "json")
    )
    assert done == {"topic": topic, "records": 60_000, "partition": 0, "offset": 59_999}
    cli.ok("produce", topic, content=b"\n".join(lines))
    assert [item.value for item in reference.read(topic)] == lines + lines


@pytest.mark.medium
def test_produce_command_sends_buffered_lines_when_its_input_pipe_pauses(
    cli: Cli, reference: Reference, topic: str
) -> None:
    """Many records take a quicker way than few; order and the place of the last one are the same."""
    lines = [b"%d\n" % number for number in range(30_001)]
    command = [RIVVEN, "--command-config", cli.file, "produce", topic, "-o", "json"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        for begin, end in ((0, 5), (5, 15_000), (15_000, 30_000)):
            process.stdin.write(b"".join(lines[begin:end]))
            process.stdin.flush()
            deadline = time.monotonic() + 30
            while reference.end_offsets(topic) != {0: end}:
                assert time.monotonic() < deadline, reference.end_offsets(topic)
        process.stdin.write(lines[-1])
        process.stdin.close()
        said = json.loads(process.stdout.read())
    assert said == {"topic": topic, "records": 30_001, "partition": 0, "offset": 30_000}
    assert [item.value for item in reference.read(topic)] == [line.rstrip() for line in lines]


@pytest.mark.medium
def test_produce_command_stops_at_an_invalid_line_and_reports_how_many_were_written(
    cli: Cli, reference: Reference, topic: str, tmp_path: Path
) -> None:
    (tmp_path / "good").write_text('{"value": "1"}\n\n{"value": "2"}\n')
    (tmp_path / "bad").write_text("oops\n")
    done = cli("produce", topic, "--json", "--file", tmp_path / "good", "--file", tmp_path / "bad")
    assert done.returncode == 2
    assert b"line 4 is not JSON. 2 records before it are written." in done.stderr
    assert [item.value for item in reference.read(topic)] == [b"1", b"2"]


@pytest.mark.medium
def test_produce_command_reads_hand_written_files_correctly_or_explains_the_problem(
    cli: Cli, reference: Reference, topic: str, tmp_path: Path
) -> None:
    def produce(content: bytes, *options: str) -> tuple[int, str]:
        (tmp_path / "file").write_bytes(content)
        done = cli("produce", topic, "--file", tmp_path / "file", *options)
        return done.returncode, done.stderr.decode()

    code, said = produce(b'{"id":1,"value":"cheap"}\n', "--json")
    assert (code, "leave out --json" in said) == (2, True)
    assert produce(b'{"key":"k","value":{"id":1}}\n', "--json") == produce(b"a\rb\r") == (0, "")
    code, said = produce(b"c\n\n")
    assert (code, said.count("file: blank lines")) == (0, 1)
    written = [(item.key, item.value) for item in reference.read(topic)]
    assert written == [(b"k", b'{"id":1}'), (None, b"a"), (None, b"b"), (None, b"c"), (None, b"")]


@pytest.mark.medium
def test_produce_command_reports_oversized_records_and_missing_topics(
    cli: Cli, make_topic: Callable[..., str], monkeypatch: pytest.MonkeyPatch
) -> None:
    topic = make_topic(1, "-small", max_message_bytes="1000")
    done = cli("produce", topic, content=b"x" * 5000)
    assert (done.returncode, b"too large" in done.stderr) == (16, True)
    many = make_topic(1, "-many", max_message_bytes="2000000")
    done = cli("produce", many, content=b"x\n" * 30_000 + b"x" * 3_000_000 + b"\ny\n")
    assert (done.returncode, b"too large" in done.stderr) == (16, True), "no silence about many either"
    large = make_topic(1, "-large", max_message_bytes="4000000")
    cli.ok("produce", large, content=b"x" * 3_000_000)
    monkeypatch.setitem(bulk.SETTINGS, "topic.metadata.propagation.max.ms", 100)
    assert run(["--command-config", str(cli.file), "produce", f"{topic}-missing", "x"]) == 13


@pytest.mark.medium
def test_consume_command_format_strings_print_the_same_as_kcat(cli: Cli, kcat: str, topic: str) -> None:
    cli.ok(
        "produce", topic, "--key", "k", "--header", "a=1", "--header", "a=x,y", content="größe\n\n".encode()
    )
    cli.ok("produce", topic, "--key", "k", "--tombstone")
    form = r"%t|%p|%o|%k|%K|%s|%S|%T|%h|%R|%%|\x4g\65\q\n\\" + "\\"
    ours = cli.ok("consume", topic, "--from-beginning", "--exit-at-end", "-f", form)
    theirs = execute(
        [kcat, "-F", cli.file, "-X", "fetch.wait.max.ms=20", "-C", "-t", topic, "-e", "-q", "-f", form],
        check=True,
        text=False,
    )
    assert ours == theirs.stdout
    assert ours.count(b"\n") == 3


@pytest.mark.medium
def test_consume_command_grep_shows_and_counts_only_matching_records(cli: Cli, topic: str) -> None:
    cli.ok("produce", topic, "--key-separator", ":", content=b"a:one\nb:two\nc:three\nd:four\n")
    read = ["consume", topic, "--from-beginning", "--exit-at-end"]
    assert cli.ok(*read, "--grep", "^t") == b"two\nthree\n"
    assert cli.ok(*read, "--grep", "^t", "--count", "1") == b"two\n"
    assert cli.ok(*read, "--grep", "^[ad]$", "--keys") == b"a\tone\nd\tfour\n"
    assert cli(*read, "--grep", "(").returncode == 2
