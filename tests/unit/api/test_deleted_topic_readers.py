"""Who gains access between a topic's deletion and its restore."""

from hashlib import sha256

import pytest

from rivven.api import deleted_topic_readers
from rivven.api.deleted_topic_readers import NOTE_BYTES_MAX, UNKNOWN, ReaderSurvey, unpack_readers_note
from rivven.cluster.metadata.acls import AclsAdded
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.users import DynamicUsers
from rivven.identity.users import FileUser, Users
from rivven.rights.acl import AclAuthorizer
from rivven.types import AclBinding, Operation, PatternType, Permission, ResourceType
from tests.unit.rights.cedar.policy_world import authorizer
from tests.unit.rights.chains import new_chain
from tests.unit.rights.role_sources import directory_of


def acl(principal, permission=Permission.ALLOW, host="*"):
    return AclBinding(
        ResourceType.TOPIC, "pay", PatternType.PREFIXED, principal, host, Operation.READ, permission
    )


def survey(*acls, users=(), cedar=None):
    image = MetadataImage()
    image.apply(AclsAdded(acls))
    known = Users(DynamicUsers(lambda: image))
    known.replace_file_users({each.name: each for each in users})
    chain = new_chain({"acl": AclAuthorizer(lambda: image.acls), **({"cedar": cedar} if cedar else {})})
    return ReaderSurvey(image, (chain, directory_of(), known), None, 0)


def result(steps):
    while True:
        try:
            next(steps)
        except StopIteration as ended:
            return ended.value


def gains(then, now, name="payroll"):
    note = result(then.note("payroll")).packed()
    assert len(note) <= NOTE_BYTES_MAX
    return result(now.gained_access(unpack_readers_note(note), name))


def test_topic_restore_reports_a_new_user_as_gaining_access_unless_everybody_could_read_before():
    ann, everybody, staff = FileUser("ann", groups=("staff",)), acl("User:*"), acl("Group:staff")
    assert gains(survey(everybody), survey(everybody, users=[ann])) == {}
    assert gains(survey(staff), survey(staff, users=[ann])) == {"user:ann": "reads"}


def test_topic_restore_reports_a_formerly_disabled_user_as_gaining_access():
    then, now = (survey(acl("User:*"), users=[FileUser("ann", enabled)]) for enabled in (False, True))
    assert (gains(then, now), gains(now, then)) == ({"user:ann": "reads"}, {})


def test_topic_restore_reports_a_formerly_denied_user_as_gaining_access():
    everybody, staff = acl("User:*"), acl("Group:staff")
    assert gains(survey(everybody, acl("User:eve", Permission.DENY)), survey(everybody)) == {
        "user:eve": "reads"
    }
    assert set(gains(survey(staff, acl("Group:guests", Permission.DENY)), survey(staff))) == {"group:guests"}


def test_topic_restore_reports_a_newly_allowed_client_address_as_gained_access():
    local = survey(acl("User:ann", host="127.0.0.1"))
    assert gains(local, survey(acl("User:ann"))) == {"user:ann": "reads"}
    assert gains(survey(), local) == {"user:ann": "reads from 127.0.0.1"}
    assert gains(survey(acl("User:ann")), local) == {}


@pytest.mark.medium
def test_soft_deleted_topic_with_very_many_readers_stores_only_a_digest_of_the_reader_list(monkeypatch):
    many = [acl(f"User:{sha256(bytes(n)).hexdigest()}") for n in range(400)]
    assert gains(survey(*many), survey(*many)) == {}
    assert set(gains(survey(*many), survey(*many, acl("User:eve")))) == {UNKNOWN}
    monkeypatch.setattr(deleted_topic_readers, "QUESTIONS_MAX", 100)
    assert set(gains(survey(*many), survey(*many))) == {UNKNOWN}


FORBID = '@id("closed") forbid(principal, action == Action::"Read", resource is Topic)'
IN_CLEAR = FORBID + ' when { !context.tls && resource.name like "payr*" };'
UNRELATED = (
    '@id("open") permit(principal, action == Action::"Write", resource is Topic) when { !context.tls };'
)


@pytest.mark.parametrize(
    ("then", "now", "name", "expected"),
    [
        (FORBID + ' when { principal == User::"eve" };', UNRELATED, "payroll", {"user:eve"}),
        (IN_CLEAR, IN_CLEAR + "\n" + UNRELATED, "payroll", set()),
        (IN_CLEAR, IN_CLEAR, "payroll-2", set()),
        (IN_CLEAR, IN_CLEAR, "pay-2", {UNKNOWN}),
        (IN_CLEAR, UNRELATED, "payroll", {UNKNOWN}),
    ],
)
def test_topic_restore_detects_access_gained_through_cedar_policies_under_any_request_context(
    tmp_path, then, now, name, expected
):
    before, after = (survey(acl("User:*"), cedar=authorizer(tmp_path, text)) for text in (then, now))
    assert set(gains(before, after, name)) == expected
