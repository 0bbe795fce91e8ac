"""`deletion.protection` refuses the deletion of a topic, always or while a group reads it."""

import pytest

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.conformance import streaming
from tests.conformance.client import fresh
from tests.conformance.deleting import protect
from tests.conformance.member import Member
from tests.conformance.sharing import Sharer


@pytest.mark.slow
def test_protected_topic_cannot_be_deleted_by_name_or_id_until_the_setting_changes(admin):
    name, other = admin.create_topic(deletion_protection="always"), admin.create_topic()
    state = m.DeleteTopicsRequest.DeleteTopicState
    request = m.DeleteTopicsRequest(topics=[state(topic_id=admin.topic_id(name)), state(name=other)])
    refused, deleted = admin.call(ApiKey.DELETE_TOPICS, 6, request).responses
    assert (refused.error_code, deleted.error_code) == (E.POLICY_VIOLATION, 0)
    assert "deletion.protection is always" in refused.error_message
    assert admin.delete_topic(name) == E.POLICY_VIOLATION
    assert protect(admin, name, "yes") == E.INVALID_CONFIG
    assert protect(admin, name, "none") == admin.delete_topic(name) == 0


@pytest.mark.medium
@pytest.mark.parametrize("kind", ["consumer", "pattern", "share", "streams"])
def test_while_read_protection_refuses_deletion_while_a_group_member_reads_the_topic(admin, kind):
    name, unread = (admin.create_topic(deletion_protection="while_read") for _ in range(2))
    assert admin.commit(fresh(), name, 0) == 0  # Offsets alone do not count.
    member = {
        "consumer": lambda: Member(admin, fresh(), name),
        "pattern": lambda: Member(admin, fresh(), subscribed_topic_regex=name),
        "share": lambda: Sharer(admin, name),
        "streams": lambda: streaming.Thread(admin, fresh(), streaming.part(name)),
    }[kind]()
    assert kind == "share" or member.join() == 0
    assert (admin.delete_topic(name), admin.delete_topic(unread)) == (E.POLICY_VIOLATION, 0)
    member.beat(member_epoch=-1)
    assert admin.delete_topic(name) == 0
