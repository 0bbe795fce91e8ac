"""Compares what masked reads and validated writes cost the brokers of two commits. Linux only.

Both brokers run side by side and take turns. Their processor time is measured, with that of their workers.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from benches.harness import measures
from benches.harness.brokers import RELAXED
from benches.harness.checkouts import ROOT, Candidate, candidate_of
from benches.harness.comparisons import verdict
from benches.harness.report import number, table
from benches.scenarios import data_rules as orders
from rivven.rules.compiled import current_build
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client
from tests.shipped.broker import FOR_EARLIER_COMMITS, ShippedBroker
from tests.shipped.registry import RegistryHttp
from tests.shipped.tenants import admin_of

PAIRS = 10
REQUESTS = {10: 300, orders.RECORDS: 25}
"""The requests of a turn, by the records of a batch. Small batches stay on the event loop."""

Turn = Callable[[], float]
"""Sends the requests of a turn, and returns the broker's processor time in µs for each record."""


def _turn(broker: ShippedBroker, size: int, request: Callable[[], object]) -> float:
    before = measures.family_seconds(broker.pid)
    for _ in range(REQUESTS[size]):
        request()
    return (measures.family_seconds(broker.pid) - before) * 1e6 / (size * REQUESTS[size])


def _read_masked(reader: Client, topic: str, size: int) -> None:
    assert orders.fetch_from(reader, topic).count(b"****-****-****-") == size


@contextmanager
def _turns_of(candidate: Candidate, directory: Path) -> Iterator[dict[str, Turn]]:
    """Starts a broker with a masked and a validated topic for each row."""
    protocols = ("sasl_ssl", orders.PROTOCOL)
    broker = ShippedBroker(directory, settings=FOR_EARLIER_COMMITS, protocols=protocols)
    candidate.install([broker])
    turns: dict[str, Turn] = {}
    with ExitStack() as stack:
        stack.enter_context(broker)
        registry = stack.enter_context(RegistryHttp(broker))
        writer = stack.enter_context(Client(broker.connection(orders.PROTOCOL)))
        user = writer.create_user()
        reader = stack.enter_context(Client(broker.connection(orders.PROTOCOL, user)))
        for make in orders.FORMATS.values():
            source, values, _ = make()
            kind = source.type if source else "JSON"
            for size in REQUESTS:
                masked, validated = f"masked-{kind}-{size}", f"validated-{kind}-{size}"
                written = values[:size]
                for topic in masked, validated:
                    writer.create_topic(topic, **RELAXED)
                    if source:
                        found = registry.register(f"{topic}-value", source.text, schemaType=kind)
                        written = [b"\0" + found.to_bytes(4) + each[5:] for each in written]
                batch = orders.batch_of(written)
                writer.allow(user.user, Operation.READ, ResourceType.TOPIC, masked)
                orders.produce_to(writer, masked, batch)
                read = partial(_read_masked, reader, masked, size)
                write = partial(orders.produce_to, writer, validated, batch)
                turns[f"masked read, {kind}, {size} a batch"] = partial(_turn, broker, size, read)
                turns[f"validated write, {kind}, {size} a batch"] = partial(_turn, broker, size, write)
        with admin_of(broker) as admin:
            mask = {"name": "mask", "topics": ["masked-*"], "type": "MaskField", "config": orders.MASK}
            admin.apply_data_rules([mask, {"name": "valid", "topics": ["validated-*"], "type": "Validate"}])
        yield turns


def compare(base: Candidate, new: Candidate, directory: Path, pairs: int) -> list[list[str]]:
    """Returns a line for each row, which ends with its verdict."""
    lines = []
    with _turns_of(base, directory / "first") as first, _turns_of(new, directory / "second") as second:
        for case in first:
            for turns in first, second:  # This warms them up.
                turns[case]()
            times = measures.in_turns(pairs, first[case], second[case])
            ratios = [after / before for before, after in zip(*times, strict=True)]
            medians = [number(statistics.median(each)) for each in times]
            lines.append([case, *medians, f"{times.ratio():.2f}", verdict(ratios)])
    return lines


def main() -> None:
    """Prints the comparison. Exits with 1 if a row is slower."""
    parser = argparse.ArgumentParser(prog="python -m benches.rule_rates", description=__doc__)
    parser.add_argument("base", help="a commit of this repository, or the directory of another checkout")
    parser.add_argument("new", nargs="?", default=str(ROOT), help="the same; by default this checkout")
    parser.add_argument("--pairs", type=int, default=PAIRS, help="how many turns each broker gets in a row")
    given = parser.parse_args()
    if given.pairs < 1:
        parser.error("a comparison needs at least one pair")
    with tempfile.TemporaryDirectory(prefix="rivven-bench-") as directory:
        try:
            base = candidate_of(given.base, Path(directory, "base"))
            new = candidate_of(given.new, Path(directory, "new"))
        except ValueError as error:
            parser.error(str(error))
        compiled = {current_build(str(each.checkout)) is not None for each in (base, new)}
        if len(compiled) > 1:
            parser.error(
                "only one of the two has a compiled engine of rules: run `make compile` in both checkouts"
            )
        lines = compare(base, new, Path(directory), given.pairs)
    print(f"The engines {'are compiled' if all(compiled) else 'run as Python'}.\n")
    print(table(["processor µs/record", base.name, new.name, "ratio", "verdict"], lines))
    sys.exit(1 if any(line[-1] == "slower" for line in lines) else 0)


if __name__ == "__main__":
    main()
