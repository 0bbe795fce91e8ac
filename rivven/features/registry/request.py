"""One request to the registry: its parameters, and the subject that it names."""

from __future__ import annotations

import logging
import re
from collections.abc import Mapping, Sequence
from typing import Any, cast

from msgspec import MsgspecError, ValidationError, json

from rivven.cluster.metadata.registry.index import SubjectIndex
from rivven.cluster.metadata.registry.records import (
    CONTEXT_NAME,
    RegistryCommand,
    RegistryRefusal,
    in_context,
    split_subject,
    topic_of_subject,
)
from rivven.cluster.metadata.registry.subjects import NUMBER_MAX
from rivven.config.validation_messages import from_msgspec
from rivven.features.registry.backend import RegistryBackend
from rivven.features.registry.caller_view import RegistryView
from rivven.features.registry.imported_schemas import IMPORTED
from rivven.http.admin.problem_details import Problem
from rivven.http.admin.routes import AdminRequest, missing_right_problem
from rivven.rules.weakened_masks import SchemaVerdict, describe_lifting
from rivven.text import visible
from rivven.types import CLUSTER_NAME, Operation, ResourceType

SUBJECT_BYTES_MAX = 512
"""The size limit of a subject's name, including its context.

Limit (Schema registry): name of a subject, in bytes. Refusal: 42208.
"""

NOT_PERMITTED = 42205

_log = logging.getLogger("rivven.rules")

_NUMBER = re.compile(r"-?[0-9]{1,10}")


class RegistryRequest(RegistryView):
    """One registry request. `context` is the path's schema context; `named` is the subject as given."""

    def __init__(
        self,
        call: AdminRequest,
        backend: RegistryBackend,
        query: Mapping[str, Sequence[str]],
        context: str | None,
    ) -> None:
        super().__init__(call, backend.metadata)
        self.backend, self.query, self.context = backend, query, context
        self.named = call.path.get("subject", in_context(context or "", ""))
        self.body = b""
        self.warnings: list[str] = []
        """What the changes that this request has made do to masks."""
        self.authorized_for: str | None = None
        """The subject for which the audit trail already has this request's permission."""

    async def submit[Reply](self, command: RegistryCommand[Reply]) -> Reply:
        """Makes a change, unless the review of data rules or the registry refuses it."""
        verdict = await self.review(command)
        if verdict.lifted:
            self.call.outcome = {**self.call.outcome, **describe_lifting(verdict.lifted)}
        if verdict.refusal:
            raise RegistryRefusal(NOT_PERMITTED, f"Nothing was changed: {verdict.refusal}")
        code, value = await self.call.submit(self.metadata, command)
        if code:
            raise RegistryRefusal(code, str(value))
        self.warnings += [f"the mask {each.rule} is lifted: {each.shows}" for each in verdict.lifted]
        self.warnings += verdict.warnings
        for line in [] if self.call.dry_run else verdict.logged:
            _log.warning("after a change of the subject %s, %s", visible(self.named), visible(line))
        return cast(Reply, value)

    async def review(self, command: RegistryCommand[Any]) -> SchemaVerdict:
        """Judges a change against the data rules. Only who may change those may lift a protected mask."""
        verdict = await self.backend.review(self.call, command, self.query.get("lift", ()))
        if verdict.is_protected and verdict.lifted:
            if verdict.refusal:
                verdict.refusal += f": {verdict.lifted[0].shows}"
            elif not self.call.access.sees(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME):
                verdict.refusal = "lifting a protected mask needs Alter on the cluster"
        return verdict

    def with_warnings(self, answer: dict[str, Any]) -> dict[str, Any]:
        return answer | ({"warnings": self.warnings} if self.warnings else {})

    # -- parameters ------------------------------------------------------------------------------------------

    def text(self, name: str, default: str = "") -> str:
        return self.query.get(name, (default,))[0]

    def flag(self, *names: str) -> bool:
        return any(self.text(name).lower() in ("true", "1") for name in names)

    def page[T](self, items: Sequence[T]) -> Sequence[T]:
        offset, limit = parse_number(self.text("offset") or "0"), parse_number(self.text("limit") or "-1")
        if offset is None or limit is None:
            raise RegistryRefusal(400, "The parameters offset and limit must be integers")
        rest = items[max(0, offset) :]
        return rest if limit <= 0 else rest[:limit]

    @property
    def version(self) -> int:
        """The version number in the path, or -1 for "latest"."""
        text = self.call.path["version"].strip()
        number = -1 if text.lower() == "latest" else parse_number(text)
        if number is None or not (number == -1 or 0 < number <= NUMBER_MAX):
            reason = 'Allowed values are between [1, 2^31-1] and the string "latest"'
            raise RegistryRefusal(
                42202, f"The specified version '{text}' is not a valid version id. {reason}"
            )
        return number

    def document[T](self, shape: type[T], code: int) -> T:
        """Decodes the JSON body, ignoring unknown members. A wrong shape raises the error `code`."""
        try:
            return json.decode(self.body or b"null", type=shape, strict=False)
        except ValidationError as error:
            path, reason = from_msgspec(error)
            where = ".".join(map(str, path)) or "the body"
            raise RegistryRefusal(code, f"Invalid request: {where} {reason}") from None
        except MsgspecError, UnicodeError, RecursionError:
            raise RegistryRefusal(400, "The body is not JSON") from None

    # -- subjects --------------------------------------------------------------------------------------------

    @property
    def subject(self) -> str:
        """The subject in the path, or its target if that subject is an alias."""
        return self.resolve_alias(self.named)

    def require(self, operation: Operation, subject: str) -> None:
        """Raises a 403 unless the caller may do this to the subject's topic.

        The 403 names the missing right, but only for the subject that the caller has sent.
        """
        try:
            super().require(operation, subject)
        except Problem:
            if subject != self.named:
                raise
            topic = self.import_of(subject) or topic_of_subject(subject)
            raise missing_right_problem(operation, ResourceType.TOPIC, topic) from None

    def resolve_alias(self, subject: str) -> str:
        return subject if self.import_of(subject) is not None else self.own.resolve_alias(subject)

    def find_subject(self, subject: str) -> str:
        """Returns the subject that a reader gets for this name. If no context is named and the default one
        lacks the subject, that is a subject of the same name in another context.

        All of them need the same permissions, which are those of the topic.
        """
        own, (context, name) = self.own, split_subject(subject)
        if context or self.context is not None or subject in own.subjects or self.import_of(subject):
            return subject
        others = sorted(other for each in own.last_ids if (other := in_context(each, name)) in own.subjects)
        return next(filter(own.live, others), subject)

    def locate_anywhere(self) -> tuple[SubjectIndex, str]:
        """Returns the registry that holds the subject in the path, and the subject's name there, which may be
        in another context (`find_subject`).
        """
        return self.locate(self.find_subject(self.subject))

    def check_name(self, subject: str, *, scope: bool = False) -> None:
        """Raises RegistryRefusal for an invalid subject name. With `scope`, a bare context is valid too."""
        context, name = split_subject(subject)
        legal = subject.isprintable() and CONTEXT_NAME.fullmatch(context) and not context.startswith(IMPORTED)
        # These names stand for all subjects, in listings, settings and the audit trail.
        if name in ("*", "__GLOBAL") or name.startswith(":*:") or (name and context == ".__GLOBAL"):
            legal = False
        if not legal or not (name or scope) or len(subject.encode()) > SUBJECT_BYTES_MAX:
            raise RegistryRefusal(42208, f"The specified subject {subject[:100]!r} is not valid")


def parse_number(text: str) -> int | None:
    return int(text) if _NUMBER.fullmatch(text) else None
