"""DescribeUserScramCredentials (50) and AlterUserScramCredentials (51), KIP-554."""

from __future__ import annotations

from collections import Counter

from rivven.api.permissions import Require, denial_text
from rivven.api.request_context import RequestContext
from rivven.cluster.metadata.commands import AlterScram, ScramDeletion, ScramUpsertion
from rivven.cluster.metadata.service import MetadataService
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, RivvenError
from rivven.identity.users import Users, check_user_name
from rivven.protocol import messages as m
from rivven.protocol.scram import ITERATIONS_MIN, ScramMechanism
from rivven.types import Operation, ResourceType

_Described = m.DescribeUserScramCredentialsResponse.DescribeUserScramCredentialsResult
_Deletion = m.AlterUserScramCredentialsRequest.ScramCredentialDeletion
_Upsertion = m.AlterUserScramCredentialsRequest.ScramCredentialUpsertion
_Info = m.DescribeUserScramCredentialsResponse.CredentialInfo
_Altered = m.AlterUserScramCredentialsResponse.AlterUserScramCredentialsResult


USERS_AT_ONCE = 100
"""The most users whose credentials one metadata command changes, because a command blocks the event loop."""


def _describe_failed(
    _request: m.DescribeUserScramCredentialsRequest, _version: int, code: ErrorCode
) -> m.DescribeUserScramCredentialsResponse:
    return m.DescribeUserScramCredentialsResponse(error_code=code, error_message=denial_text(code))


def _credential_changes(request: m.AlterUserScramCredentialsRequest) -> list[_Deletion | _Upsertion]:
    return [*request.deletions, *request.upsertions]


def _alter_failed(
    request: m.AlterUserScramCredentialsRequest, _version: int, code: ErrorCode
) -> m.AlterUserScramCredentialsResponse:
    users = dict.fromkeys(change.name for change in _credential_changes(request))
    return m.AlterUserScramCredentialsResponse(
        results=[_Altered(user=user, error_code=code, error_message=denial_text(code)) for user in users]
    )


DESCRIBE_USER_SCRAM_CREDENTIALS_RULES = (
    Require(Operation.DESCRIBE, ResourceType.CLUSTER, denied=_describe_failed),
)
ALTER_USER_SCRAM_CREDENTIALS_RULES = (Require(Operation.ALTER, ResourceType.CLUSTER, denied=_alter_failed),)


class CredentialHandlers:
    """Handles DescribeUserScramCredentials 0 and AlterUserScramCredentials 0.

    Users from the users file are described like others, but can be changed only in that file.
    `min_iterations` is the lowest count that may be stored (``auth.scram.min_iterations``).
    """

    def __init__(self, metadata: MetadataService, users: Users, min_iterations: int = ITERATIONS_MIN) -> None:
        self._metadata = metadata
        self._users = users
        self._min_iterations = min_iterations

    async def describe_user_scram_credentials(
        self, context: RequestContext, request: m.DescribeUserScramCredentialsRequest
    ) -> m.DescribeUserScramCredentialsResponse:
        """Returns the mechanisms and iterations of the named users, or of all users if none is named."""
        response, turn = m.DescribeUserScramCredentialsResponse(error_message=None), current_time_slice()
        mentions: Counter[str] = Counter()
        async for some in turn.slices(request.users or ()):
            mentions.update(user.name for user in some)
        if not request.users:
            async for names in turn.slices(self._users.names()):
                mentions.update(name for name in names if self._mechanisms(name))
        for user, count in mentions.items():
            if turn.over():
                await turn.next()
            mechanisms = self._mechanisms(user)
            result = _Described(user=user, error_message=None)
            if count > 1:
                result.error_code = ErrorCode.DUPLICATE_RESOURCE
                result.error_message = "the user is named twice"
            elif not mechanisms:
                result.error_code = ErrorCode.RESOURCE_NOT_FOUND
                result.error_message = "the user has no SCRAM credential"
            else:
                result.credential_infos = [
                    _Info(mechanism=mechanism.code, iterations=iterations)
                    for mechanism, iterations in sorted(mechanisms, key=lambda mechanism: mechanism[0].code)
                ]
            response.results.append(result)
        return response

    async def alter_user_scram_credentials(
        self, context: RequestContext, request: m.AlterUserScramCredentialsRequest
    ) -> m.AlterUserScramCredentialsResponse:
        """Set and delete credentials; one result per user, whose changes happen together or not at all."""
        turn = current_time_slice()
        results: dict[str, RivvenError | None] = {}
        changes: dict[str, list[_Deletion | _Upsertion]] = {}
        async for some in turn.slices(_credential_changes(request), USERS_AT_ONCE):
            for entry in some:
                results[entry.name] = results.get(entry.name) or self._refusal(entry)
                changes.setdefault(entry.name, []).append(entry)
        allowed: list[str] = []
        async for checked in turn.slices(results.items()):
            allowed += [user for user, refusal in checked if refusal is None]
        for start in range(0, max(1, len(allowed)), USERS_AT_ONCE):
            users = allowed[start : start + USERS_AT_ONCE]
            command = _alter_scram_command([change for user in users for change in changes.pop(user)])
            errors = await self._metadata.submit(command)
            results.update(errors)
            if turn.over():
                await turn.next()
        response = m.AlterUserScramCredentialsResponse()
        async for answers in turn.slices(results.items()):
            response.results += [
                _Altered(user=user, error_message=None)
                if error is None
                else _Altered(user=user, error_code=error.code, error_message=error.message)
                for user, error in answers
            ]
        await turn.release(results)
        return response

    def _mechanisms(self, name: str) -> tuple[tuple[ScramMechanism, int], ...]:
        user = self._users.find(name)
        return user.mechanisms if user is not None else ()

    def _refusal(self, change: _Deletion | _Upsertion) -> RivvenError | None:
        """Returns the error for a credential change that this handler refuses, or None to let the metadata
        decide.
        """
        if self._users.in_file(change.name):
            return RivvenError(
                "the user is in the users file and can only be changed there",
                ErrorCode.UNACCEPTABLE_CREDENTIAL,
            )
        if isinstance(change, _Deletion):  # Deleting also works for names that are no longer allowed.
            return None
        try:
            check_user_name(change.name)
        except ValueError as error:
            return RivvenError(str(error), ErrorCode.UNACCEPTABLE_CREDENTIAL)
        if change.iterations < self._min_iterations:
            return RivvenError(
                f"SCRAM needs at least {self._min_iterations} iterations (auth.scram.min_iterations)",
                ErrorCode.UNACCEPTABLE_CREDENTIAL,
            )
        return None


def _alter_scram_command(changes: list[_Deletion | _Upsertion]) -> AlterScram:
    deletions = [change for change in changes if isinstance(change, _Deletion)]
    upsertions = [change for change in changes if isinstance(change, _Upsertion)]
    return AlterScram(
        tuple(ScramDeletion(deletion.name, deletion.mechanism) for deletion in deletions),
        tuple(
            ScramUpsertion(
                upsertion.name,
                upsertion.mechanism,
                upsertion.iterations,
                upsertion.salt,
                upsertion.salted_password,
            )
            for upsertion in upsertions
        ),
    )
