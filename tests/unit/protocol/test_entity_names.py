"""The marks of the declarations say where the names are."""

from uuid import UUID

import pytest

from rivven.protocol import messages as m
from rivven.protocol.entity_names import all_names, entities_of, own_names, topic_key, unmarked_strings
from rivven.protocol.schema import NO_NAME, NULL_UUID, ByType

MESSAGES = [*m.REQUESTS.values(), *m.RESPONSES.values()]
ID = UUID(int=7)


def test_every_protocol_string_field_is_declared_as_a_resource_name_or_plain_text():
    """Declare a name with `s.string(entity=...)`, and any other string with `s.text()`."""
    assert [field for message in MESSAGES for field in unmarked_strings(message)] == []


def test_protocol_fields_use_only_known_kinds_of_resource_name():
    marks = {mark for message in MESSAGES for mark in entities_of(message)}
    typed = {mark for mark in marks if isinstance(mark, ByType)}
    inner = {entity for mark in typed for entity in (mark.otherwise, *dict(mark.entities).values())}
    assert (marks - typed) | inner == {"topicName", "groupId", "transactionalId", NO_NAME}


@pytest.mark.parametrize(("kind", "entity"), [(2, "topicName"), (32, "groupId"), (4, NO_NAME), (99, NO_NAME)])
def test_describe_configs_resource_name_is_classified_by_its_resource_type(kind, entity):
    resource = m.DescribeConfigsRequest.DescribeConfigsResource(resource_type=kind, resource_name="x")
    assert list(own_names(resource, None, 4)) == [(entity, "x")]


def test_resource_name_extraction_considers_only_the_fields_of_the_requests_version():
    request = m.FindCoordinatorRequest(key="old", key_type=1, coordinator_keys=["a", "b"])
    assert list(own_names(request, None, 3)) == [("transactionalId", "old")]
    assert list(own_names(request, None, 4)) == [("transactionalId", "a"), ("transactionalId", "b")]


def test_resource_name_extraction_finds_names_at_any_depth_of_a_request():
    beat = m.StreamsGroupHeartbeatRequest
    part = beat.Subtopology(
        subtopology_id="0",
        source_topics=["in"],
        state_changelog_topics=[beat.TopicInfo(name="state")],
        repartition_sink_topics=["sink"],
        repartition_source_topics=[beat.TopicInfo(name="source")],
    )
    request = beat(group_id="g", topology=beat.Topology(subtopologies=[part]))
    assert list(all_names(request, "topicName")) == ["in", "state", "sink", "source"]
    assert list(all_names(beat(group_id="g"), "topicName")) == []


@pytest.mark.parametrize(
    ("version", "name", "topic_id", "key"),
    [
        (12, "t", ID, "t"),
        (12, None, ID, ID),
        (12, "", ID, ID),
        (11, "", ID, ""),
        (12, "", NULL_UUID, ""),
        (12, None, NULL_UUID, NULL_UUID),
    ],
)
def test_resource_name_extraction_finds_a_topic_by_name_or_else_by_id(version, name, topic_id, key):
    asked = m.MetadataRequest.MetadataRequestTopic(name=name, topic_id=topic_id)
    assert topic_key(asked, version, 12) == key
