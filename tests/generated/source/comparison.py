"""Runs the source, compares the sinks with the tables, and does what the source's complaints ask for.

A difference is excused if the history holds a cause that explains it, and the source has said so for that
table. Each excuse is then followed by its remedy and another comparison, so in the end every table is equal.
"""

import itertools
import re
from collections import Counter
from contextlib import ExitStack, closing

from tests.generated.driver import Scenario
from tests.generated.source.model import (
    FOLLOWER,
    NO_SNAPSHOT,
    READS_MASKED,
    REPLAY,
    TOPIC_USED,
    UNFIT,
    Cause,
    Mask,
    Topic,
    differences,
)
from tests.generated.source.site import DATABASE, PATIENCE_S, SOURCE
from tests.shipped.waiting import until

_STOPPED = f"the source {SOURCE} has stopped"
_ROUNDS_MAX = 12


class Operator(Scenario):
    """`config` has the source's settings.

    A running source reads the catalog only every ten seconds. One that is `hurried` is restarted for each
    comparison, and reads it at once.
    """

    def __init__(self, site, config, *, hurried):
        super().__init__()
        self.hurried = hurried
        self.site, self.config = site, config | {"resnapshot": {}}
        self.prefix = config.get("topic_prefix", SOURCE)
        self.never = config["snapshot"] == "never"
        self.clock = itertools.count(1)
        self.tables, self.topics, self.masks = {}, {}, [Mask()]
        self.read_mask = None
        """The cause that all tables have while a rule of the broker masks what the runner reads."""
        self.verdicts = Counter()
        self._had_no_table_left = False
        """Whether all tables had a reason to stop at once, since they were last equal."""
        self._lines_answered = 0
        """The length of the log when the source's stops were last dealt with."""

    def sql(self, statement):
        self.note(statement)
        self.site.sql(statement)

    def topic_of(self, name):
        if name not in self.topics:
            self.topics[name] = Topic(name, re.sub(r"[^A-Za-z0-9._-]", "_", f"{self.prefix}.public.{name}"))
            self.site.follow(self.topics[name].name)
        return self.topics[name]

    def cause(self, name, reason):
        """Call it before acting."""
        self.topic_of(name).causes.append(Cause(reason, next(self.clock), self.site.first_line))

    def needs_snapshot(self, name):
        if self.never:
            self.cause(name, NO_SNAPSHOT)

    def start(self):
        if not self.site.running:
            self.note("the source starts")
            self.site.start_source(self.config, self.masks[-1])

    def stop(self):
        if self.site.running:
            self.note("the source is stopped")
            self.site.stop_source()

    def ask_for_snapshot(self, name):
        self.stop()
        self.note(f"{name} gets a new label in `resnapshot`")
        self.config["resnapshot"]['"' + name.replace('"', '""') + '"'] = f"label-{next(self.clock)}"

    def repair(self, table):
        self.sql(table.repair)
        table.repair = ""
        self.forget(table.name, UNFIT)

    def forget(self, name, reason):
        topic = self.topics[name]
        topic.causes = [each for each in topic.causes if each.reason is not reason]

    def check(self):
        for follower in self.site.followers.values():
            follower.read()
        self._had_no_table_left |= all(
            any(not cause.reason.old_rows for cause in self._causes(name)) for name in self.tables
        )

    def settle(self, touch):
        """Ends with every table equal. `touch` gives a table a new row, which shows that it still streams."""
        for _ in range(_ROUNDS_MAX):
            if self.hurried and self.verdicts:
                self.stop()
            self.start()
            for table in self.tables.values():
                touch(table)
            excused = self._compare()
            if self._stops():
                self._answer_stops()
            elif excused:
                for name, reasons in excused.items():
                    self._mend(name, reasons)
            else:
                self._had_no_table_left = False
                return
        raise AssertionError(f"the remedies do not help: {self.site.runner.logged()}")

    def _compare(self):
        """Waits until each table is equal or excused, or the source stops. Returns the excuses by table."""
        truth = {name: self.site.rows(table) for name, table in self.tables.items()}
        excused, unexcused = {}, {}
        with ExitStack() as stack:
            sink = self.site.sink
            replays = {name: stack.enter_context(closing(sink(self.topics[name].name))) for name in truth}

            def judged():
                log = self.site.log()
                for name, rows in truth.items():
                    topic, table = self.topics[name], self.tables[name]
                    sinks = {REPLAY: replays[name], FOLLOWER: self.site.followers[topic.name]}
                    found = [
                        each
                        for kind, sink in sinks.items()
                        for each in differences(kind, sink.read(), table, rows, self.masks)
                    ]
                    admitted = topic.admitted(self._causes(name), log)
                    excused[name] = {c.reason for c in admitted if any(map(c.explains, found))}
                    unexcused[name] = [each for each in found if not any(c.explains(each) for c in admitted)]
                return self._stops() or not any(unexcused.values())

            until(judged, PATIENCE_S, lambda: self._report(unexcused))
        if any(unexcused.values()):
            return {}
        for name, reasons in excused.items():
            why = ", ".join(sorted(reason.name for reason in reasons))
            self.note(f"{name} is excused: {why}" if reasons else f"{name} is equal")
            self.verdicts["excused" if reasons else "equal"] += 1
            if not reasons and not self.tables[name].repair:
                self.topics[name].causes.clear()
                self.topics[name].exists = self.tables[name].followed = True
        return {name: reasons for name, reasons in excused.items() if reasons}

    def _causes(self, name):
        return [*self.topics[name].causes, *filter(None, [self.read_mask])]

    def _mend(self, name, reasons):
        table, topic = self.tables[name], self.topics[name]
        if table.repair:
            self.repair(table)
            return
        if READS_MASKED in reasons:
            self._let_unmask()
        self.ask_for_snapshot(name)
        if TOPIC_USED in reasons and self.site.database != DATABASE:
            self.note(f"{topic.name} is deleted, because its records name another database")
            self.site.delete_topic(topic.name)
        topic.causes.clear()
        # No record can reach a key that only the follower still knows.
        self.site.follow(topic.name)

    def _let_unmask(self):
        if self.read_mask:
            self.note("the runner may unmask")
            self.site.grant("runner", "unmasking", {"rule:*": ["unmask"]})
            self.read_mask = None

    def _stops(self):
        return [line for line in self.site.log()[self._lines_answered :] if _STOPPED in line]

    def _answer_stops(self):
        """The whole source may stop only if it reads its position masked, or if no table is left."""
        self.stop()
        stops, self._lines_answered = self._stops(), len(self.site.log())
        for line in stops:
            self.note(line)
            is_masked = self.read_mask and "mask" in line
            is_last = self._had_no_table_left and any(topic.is_named(line) for topic in self.topics.values())
            assert is_masked or is_last, f"nothing in the history calls for: {line}"
        if any("mask" in line for line in stops):
            self._let_unmask()
        for name in self.tables:
            if any(map(self.topics[name].is_named, stops)) and self.topics[name].causes:
                self._mend(name, {cause.reason for cause in self.topics[name].causes})

    def _report(self, unexcused):
        lines = []
        for name, found in unexcused.items():
            if found:
                causes = sorted({cause.reason.name for cause in self._causes(name)})
                lines += [f"{name} differs, and the source has not said why. Causes: {causes}"]
                lines += [f"  {each}" for each in found]
        return "\n".join(["", *lines, "The runner's log:", *self.site.log()[-60:]])
