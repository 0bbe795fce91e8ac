"""The steps of a history, and the comparison of what readers get with the model."""

import itertools
from dataclasses import replace

from tests.generated.canaries import model, schemas
from tests.generated.canaries.model import (
    AVRO,
    DELETED,
    GONE,
    HEADER,
    JSON,
    KEY,
    PLAIN,
    PROTOBUF,
    Field,
    Record,
    Rule,
    Subject,
    Topic,
    Version,
)
from tests.generated.canaries.site import OWN_HEADER
from tests.generated.driver import Scenario, step

CONTEXTS = ("", ".eu", ".us")
ORDER_FIELDS = ("card", "iban", "item", "note", "coupon", "shop")
CONTACT_FIELDS = ("email", "phone", "street", "city", "zip", "country")
WITH_SCHEMAS = (AVRO, PROTOBUF, JSON)
FORMATS = (*WITH_SCHEMAS, PLAIN)
MASKED_READERS = ("analyst", "importer")
EXPECTED = {
    *(f"{writer} wrote {kind}" for writer in ("Confluent", "the SDK", "HTTP") for kind in FORMATS),
    *(f"{reader} got masked {kind}" for reader in MASKED_READERS for kind in FORMATS),
    *(f"{kind} was masked on write" for kind in FORMATS),
    *(f"{kind} was decoded by the registry" for kind in WITH_SCHEMAS),
    "a value that was sealed whole opened",
    "sealed fields opened after a mask",
    "a record was withheld",
    "a record in doubt was withheld",
    "a record was refused",
    "a version was deleted",
    "a version was deleted permanently",
}
"""What must happen in every history, besides each step. Without it, the checks could pass on nothing."""


class Leak(AssertionError):
    """A reader has seen a canary that was not meant for it."""


class Loss(AssertionError):
    """A record or a field is missing, and the manual has no reason for that."""


class CanaryHistory(Scenario):
    def __init__(self, site):
        super().__init__()
        self.site = site
        self.topics = [Topic(kind.lower(), kind) for kind in FORMATS]
        self.evolving = self.topics[:-1]
        self.happened = set()
        self._numbers = itertools.count(1)
        self._changed = []
        """The topics whose readers may get something else since the last check."""

    def begin(self, seed):
        self.random.seed(seed)
        orders = self._new_subjects(self.topics[-1], "")
        [first], [inner] = orders.versions[0].fields[:1], orders.contacts.versions[0].fields[:1]
        self._sealed_fields = frozenset({first.name, inner.name})
        pointers = [f"/{first.name}", f"/{schemas.CONTACT}{'/*' * orders.repeats_contact}/{inner.name}"]
        self.note(f"sealed in plain JSON: {pointers}")
        self.site.open([topic.name for topic in self.topics], {orders.topic.name: pointers})
        for topic, context in zip(self.evolving, self.random.sample(CONTEXTS, 3), strict=True):
            self._new_subjects(topic, context)
        self._write_first_records()

    def _write_first_records(self):
        """A mask on write is tried at once, because later imports may put the ids in doubt."""
        for topic in self.topics:
            [version] = topic.orders[0].versions
            topic.rules["write"] = Rule("write", (version.fields[-1].name,))
            self.note(f"{topic.name}: {topic.rules['write']}, for one record")
            self._apply_rules(topic)
            record = replace(self._new_record(version), sealed=frozenset())
            self._write(record, "Confluent", self.site.write_with_confluent)
            topic.rules.clear()
        self.site.apply_rules(self.topics)
        self._changed = list(self.topics)

    def lacking(self):
        return super().lacking() | (EXPECTED - self.happened)

    # -- schemas ---------------------------------------------------------------------------------------------

    def _new_subjects(self, topic, context):
        """Each subject numbers its fields in its own way, so that reading by the wrong one shows canaries."""
        contacts = Subject(topic, context, schemas.contact_subject(topic))
        orders = Subject(topic, context, f"{topic.name}-value", contacts, self.chance(0.5))
        topic.orders.append(orders)
        contact = None
        for subject, names in (contacts, CONTACT_FIELDS), (orders, ORDER_FIELDS):
            fields = [
                Field(number, (name,), topic.format != PLAIN and self.chance(0.2))
                for number, name in enumerate(self.random.sample(names, 4), start=1)
            ]
            contact = self._add(Version(subject, 0, tuple(fields), contact))
        return orders

    def _add(self, version, imported_id=None):
        refers = f", refers to #{version.contact.serial}" if version.contact else ""
        self.note(f"{version}: {', '.join(map(str, version.fields))}{refers}{', moved' * version.moved}")
        if version.subject.topic.format != PLAIN:
            self.site.register(version, imported_id)
            self.note(f"  has the id {version.id}")
        version.subject.versions.append(version)
        self._note_change(version)
        return version

    def _note_change(self, version):
        """A version concerns its own topic, and those whose records have its id in another context."""
        for topic in self.evolving:
            ids = {record.named.id for record in topic.records.values()}
            if topic is version.subject.topic or version.id in ids:
                self._changed.append(topic)

    def _successor(self, subject):
        """The next version of a subject, so far with the same fields."""
        last = subject.versions[-1]
        contact = last.contact
        if subject.contacts and (contact is None or contact.state != model.LIVE or self.chance(0.5)):
            contact = next(reversed(subject.contacts.live()), None)
        return Version(subject, len(subject.versions), last.fields, contact, last.moved)

    def _any_successor(self, formats=WITH_SCHEMAS):
        topic = self.pick(each for each in self.topics if each.format in formats)
        return self._successor(self.pick(topic.subjects()))

    def _change_field(self, version, change):
        old = self.pick(version.fields)
        version.fields = tuple(change(each) if each is old else each for each in version.fields)

    @step(3)
    def move_tag(self):
        version = self._any_successor()
        self._change_field(version, lambda field: replace(field, tagged=not field.tagged))
        self._add(version)

    @step(2)
    def rename_field(self):
        version = self._any_successor((AVRO, PROTOBUF))
        self._change_field(
            version, lambda field: replace(field, names=(*field.names, f"{field.names[0]}{version.serial}"))
        )
        self._add(version)

    @step()
    def replace_field(self):
        """One field goes, a new one comes, and their order changes."""
        version = self._any_successor()
        used = {field.names[0] for each in version.subject.versions for field in each.fields}
        name = self.pick(set(ORDER_FIELDS if version.subject.contacts else CONTACT_FIELDS) - used)
        self._change_field(version, lambda _: Field(len(used) + 1, (name,), self.chance(0.3)))
        version.fields = tuple(self.random.sample(version.fields, len(version.fields)))
        self._add(version)

    @step()
    def drop_reference(self):
        version = self._successor(self.pick(self.pick(self.evolving).orders))
        version.contact = None
        self._add(version)

    @step(0.7)
    def move_message(self):
        [topic] = [each for each in self.topics if each.format == PROTOBUF]
        version = self._successor(self.pick(topic.orders))
        version.moved = not version.moved
        self._add(version)

    @step()
    def enter_another_context(self):
        # A rule that lists one context declares that no producer uses another.
        topic = self.pick(each for each in self.evolving if len(each.orders) < 2 and not each.lists_context())
        others = [each for each in CONTEXTS if each != topic.orders[0].context]
        self._new_subjects(topic, self.pick(others[:1] if self.chance(0.5) else others))

    @step(2)
    def write_under_one_id_in_two_contexts(self):
        topic = self.pick(each for each in self.evolving if len(each.orders) == 2)
        shared_id = max(each.id for each in self._versions()) + 1
        for subject in topic.orders:
            record = self._new_record(self._add(self._successor(subject), shared_id))
            self._write(record, "Confluent", self.site.write_with_confluent)

    @step(2)
    def import_version(self):
        """If it can, it takes the id that a stored record has in another context."""
        version = self._any_successor()
        context = version.subject.context
        taken = {each.id for each in self._versions() if each.subject.context == context}
        stored = {record.named.id for topic in self.evolving for record in topic.records.values()}
        own = {record.named.id for record in version.subject.topic.records.values()}
        self._add(version, self.pick(own - taken or stored - taken or {max(taken) + 3}))

    def _versions(self):
        return [each for topic in self.evolving for subject in topic.subjects() for each in subject.versions]

    def _pick_used(self, versions):
        """One of the versions, and rather one that a stored record names."""
        versions = list(versions)
        used = {record.named for topic in self.evolving for record in topic.records.values()}
        preferred = [each for each in versions if each in used]
        return self.pick(preferred if preferred and self.chance(0.7) else versions)

    @step(2)
    def delete_version(self):
        version = self._pick_used(each for each in self._versions() if each in each.subject.live()[:-1])
        self._delete(version, DELETED)

    @step(2)
    def delete_version_permanently(self):
        """Whatever the registry allows under the rules must uncover nothing that they hide."""
        records = [record for topic in self.evolving for record in topic.records.values()]
        # Nothing tells the broker that a class has written under another id, so its version has to stay.
        disguised = {record.version for record in records if record.named is not record.version}
        version = self._pick_used(
            each for each in self._versions() if each.state == DELETED and each not in disguised
        )
        if self.chance(0.5):
            self.note("while all rules are removed")
            self.site.apply_rules([])
            self._delete(version, GONE)
            self.site.apply_rules(self.topics)
            return
        topic = version.subject.topic
        hidden = {at: model.must_hide(topic.rules.get("read"), each) for at, each in topic.records.items()}
        self._delete(version, GONE)
        self._check_secrecy("analyst", topic, self.site.fetch("analyst", topic.name)[0], hidden)

    def _delete(self, version, state):
        self.note(str(version))
        if self.site.delete(version, permanent=state == GONE):
            version.state = state
            self.happened.add(f"a version was {state}")
            self._note_change(version)
        else:
            self.note("  is still needed")

    # -- rules -----------------------------------------------------------------------------------------------

    @step(8)
    def set_rule(self):
        topic = self.pick(self.topics)
        rule = Rule(self.pick(["read", "read", "write", "write", "validate"]))
        if len(topic.orders) == 1 and self.chance(0.25):
            rule = replace(rule, context=topic.orders[0].context)
        if rule.kind != "validate":
            by_tag = topic.format != PLAIN and self.chance(0.5)
            fields = self.random.sample(topic.all_fields(), self.pick([0, 1] if by_tag else [1, 2]))
            paths = tuple(sorted({self._path_of(each) for each in fields}))
            rule = replace(rule, fields=paths, by_tag=by_tag, keeps_key=self.chance(0.3))
        self.note(f"{topic.name}: {rule}")
        topic.rules[rule.kind] = rule
        self._apply_rules(topic)
        if rule.kind == "write":
            self._write_serialized(self._any_record(topic))

    def _path_of(self, field):
        is_dotted = field.names[0] in CONTACT_FIELDS and self.chance(0.3)
        return f"{schemas.CONTACT}.{field.name}" if is_dotted else field.name

    @step(3)
    def remove_rules(self):
        topic = self.pick(each for each in self.topics if each.rules)
        kinds = list(topic.rules) if self.chance(0.5) else [self.pick(topic.rules)]
        self.note(f"{topic.name}: {kinds}")
        for kind in kinds:
            del topic.rules[kind]
        self._apply_rules(topic)

    def _apply_rules(self, topic):
        self.site.apply_rules(self.topics)
        self._changed = [topic]

    # -- records ---------------------------------------------------------------------------------------------

    def _new_record(self, version):
        number = next(self._numbers)
        names = [field.name for _, field in version.placed_fields()]
        canaries = {name: f"<canary {number} {name}>" for name in (*names, KEY, HEADER)}
        record = Record(version, version, canaries)
        if version.subject.topic.format == PLAIN:
            record.sealed = self._sealed_fields if self.chance(0.6) else frozenset()
        else:
            record.by_guid = self.chance(0.2)
            record.sealed = frozenset(names if self.chance(0.15) else ())
        return record

    def _any_record(self, topic):
        live = self.pick(topic.orders).live()
        return self._new_record(self.pick(live[-1:] if self.chance(0.5) else live))

    @step(4)
    def write_with_confluent(self):
        """Its producer sends what its serializers have made, or else HTTP does."""
        for topic in self.topics:
            self._write_serialized(self._any_record(topic))

    def _write_serialized(self, record):
        if self.chance(0.4):
            self._write(record, "HTTP", self.site.write_over_http)
        else:
            self._write(record, "Confluent", self.site.write_with_confluent)

    @step(4)
    def write_with_sdk(self):
        self._write(self._any_record(self.pick(self.topics)), "the SDK", self.site.write_with_sdk)

    @step()
    def write_older_class_with_latest_id(self):
        [topic] = [each for each in self.topics if each.format == PROTOBUF]
        *older, latest = self.pick(topic.orders).live()
        record = self._new_record(self.pick(older))
        record.named = latest
        self._write(record, "Confluent", self.site.write_with_confluent)

    def _write(self, record, writer, write):
        topic = record.version.subject.topic
        named = f" as {record.named}" if record.named is not record.version else ""
        sealed = ", sealed" if record.sealed else ""
        self.note(
            f"{record.canaries[KEY]} by {record.version}{named}{', GUID' * record.by_guid}{sealed}, {writer}"
        )
        offset, mask = write(record), topic.rules.get("write")
        self._changed.append(topic)
        if offset is None:
            self.note("  is refused")
            self.happened.add("a record was refused")
            if not any(
                model.may_stop(rule, record, self.topics) for rule in (mask, topic.rules.get("validate"))
            ):
                raise Loss("no rule has a reason to refuse the record")
            return
        record.erased, record.perhaps_erased = model.must_hide(mask, record), model.may_hide(mask, record)
        topic.records[offset] = record
        self.happened.add(f"{writer} wrote {topic.format}")

    # -- checks ----------------------------------------------------------------------------------------------

    def check(self):
        changed, self._changed = self._changed, []
        for topic in (each for each in dict.fromkeys(changed) if each.records):
            self._check_reader(self.pick(MASKED_READERS) if "read" in topic.rules else "owner", topic)

    def finish(self):
        for topic, reader in itertools.product(self.topics, ("owner", *MASKED_READERS)):
            self._check_reader(reader, topic)

    def _check_reader(self, reader, topic):
        """Every reader has the keys, so that a mask must also hold for what it opens."""
        mask = None if reader == "owner" else topic.rules.get("read")
        batches, fetched = self.site.fetch(reader, topic.name)
        assert fetched.keys() <= topic.records.keys(), f"{topic.name} has a record that was not acknowledged"
        self._check_http(reader, topic, fetched)
        hidden = {at: each.erased | model.must_hide(mask, each) for at, each in topic.records.items()}
        unreadable = {at: hidden[at] | each.sealed for at, each in topic.records.items()}
        self._check_secrecy(reader, topic, batches, unreadable)
        values = {
            at: self.site.payloads.open(topic.name, each.value, each.headers) for at, each in fetched.items()
        }
        self._check_secrecy(reader, topic, b"".join(values.values()), hidden)
        for offset, record in topic.records.items():
            if offset in fetched:
                seen = schemas.flatten(schemas.decode(record, values[offset]))
                seen[KEY] = fetched[offset].key.decode()
                seen[HEADER] = dict(fetched[offset].headers).get(OWN_HEADER, b"").decode()
                self._check_fields(reader, record, seen, record.perhaps_erased | model.may_hide(mask, record))
                self._count(reader, record, hidden[offset])
            elif model.may_stop(mask, record, self.topics):
                self.happened.add("a record was withheld")
                if not record.sealed and model.is_in_doubt(record, self.topics):
                    self.happened.add("a record in doubt was withheld")
            else:
                raise Loss(f"the {reader} does not get the record of {record.canaries[KEY]}")

    def _check_secrecy(self, reader, topic, content, hidden):
        for offset, names in hidden.items():
            for canary in sorted(topic.records[offset].canaries[name] for name in names):
                if canary.encode() in content:
                    raise Leak(f"the {reader} sees {canary} in {topic.name}, under {topic.rules}")

    def _check_fields(self, reader, record, seen, excused):
        for name, canary in record.canaries.items():
            if name not in excused and seen.get(name) != canary:
                raise Loss(f"the {reader} gets {seen.get(name)!r} for {canary}, which no rule names")

    def _check_http(self, reader, topic, fetched):
        """A reader gets the same over HTTP, so all other checks hold there too."""
        expected = [(0, *each[:4], list(each.headers)) for each in fetched.values()]
        assert self.site.read_over_http(reader, topic.name) == expected, f"the {reader} reads {topic.name}"

    def _count(self, reader, record, hidden):
        kind = record.version.subject.topic.format
        if hidden - record.erased - {KEY, HEADER}:
            self.happened.add(f"{reader} got masked {kind}")
        if record.erased - {KEY, HEADER}:
            self.happened.add(f"{kind} was masked on write")
        if record.is_sealed_whole:
            self.happened.add("a value that was sealed whole opened")
        elif record.sealed and hidden - {KEY, HEADER}:
            self.happened.add("sealed fields opened after a mask")

    @step()
    def decode_by_the_registry(self):
        """The other checks know each record's schema. A consumer has only its id."""
        decodable = {topic: self._decodable(topic) for topic in self.evolving}
        self.require(any(decodable.values()))
        for topic in filter(decodable.get, decodable):
            offset = self.pick(decodable[topic])
            record, fetched = topic.records[offset], self.site.fetch("owner", topic.name)[1][offset]
            self.note(record.canaries[KEY])
            opened = self.site.payloads.open(topic.name, fetched.value, fetched.headers)
            seen = schemas.flatten(self.site.decoder(record.version)(opened))
            self._check_fields("owner", record, seen, record.perhaps_erased | {KEY, HEADER})
            self.happened.add(f"{topic.format} was decoded by the registry")

    def _decodable(self, topic):
        """The offsets of the records that begin with the id of their own schema, which is in no doubt."""
        return [
            offset
            for offset, record in topic.records.items()
            if not record.by_guid
            and record.named is record.version
            and not model.is_in_doubt(record, self.topics)
        ]
