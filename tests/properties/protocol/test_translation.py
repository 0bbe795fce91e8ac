"""The codec's second variant, for every message that holds a name, against the marks of the declarations."""

import random
from copy import deepcopy

import pytest

from rivven.protocol import codec
from rivven.protocol import messages as m
from rivven.protocol.api import APIS, ApiKey, is_flexible
from rivven.protocol.entity_names import entities_of
from rivven.protocol.layout import Layout
from rivven.protocol.metadata_cache import SharedTopic
from rivven.protocol.namespaces import (
    ROOT_TRANSLATION,
    ForeignName,
    Translation,
    prefix_of,
    realm_of,
    strip_namespace_prefix,
)
from rivven.protocol.schema import ByType, Struct, fields_of

PREFIX = "@acme/prod.7/"
OWN = Translation(PREFIX, {"partner": "@zeta/prod.9/orders"})
NAMES = ("topicName", "groupId", "transactionalId")


def finished(steps):
    try:
        while True:
            next(steps)
    except StopIteration as end:
        return end.value


def prefixed(struct, version, prefix):
    """Put the prefix before every marked name in place, and count them."""
    count = 0
    for field in fields_of(type(struct), version):
        value, mark = getattr(struct, field.name), field.entity
        if isinstance(mark, ByType):
            mark = mark.entity(struct) if hasattr(struct, mark.field) else mark.otherwise
        items = value if isinstance(value, list) else [value]
        count += sum(prefixed(item, version, prefix) for item in items if isinstance(item, Struct))
        if mark in NAMES and value:
            stored = [name and prefix + name for name in items]
            setattr(struct, field.name, stored if isinstance(value, list) else stored[0])
            count += any(stored)
    return count


def oldest_and_newest(declared, fill):
    for key, api in APIS.items():
        for version in {api.decodable_from, api.max} if entities_of(declared[key]) else ():
            yield (
                key,
                version,
                fill(random.Random(key), Layout(declared[key], version, is_flexible(key, version))),
            )


@pytest.mark.medium
def test_namespace_codec_translates_request_names_to_stored_names(fill):
    for key, version, request in oldest_and_newest(m.REQUESTS, fill):
        body = codec.write_request(key, version, request)
        expected = codec.parse_request(key, version, body)
        prefixed(expected, version, PREFIX)
        assert codec.parse_request(key, version, body, 0, OWN) == expected
        assert finished(codec.parse_request_in_pieces(key, version, body, 0, OWN)) == expected


@pytest.mark.medium
def test_namespace_responses_contain_unprefixed_names_and_never_another_namespaces(fill):
    refused = 0
    for key, version, response in oldest_and_newest(m.RESPONSES, fill):
        expected, foreign = (
            b"".join(codec.write_response_buffers(key, version, response, 1)),
            deepcopy(response),
        )
        prefixed(response, version, PREFIX)
        assert b"".join(codec.write_response_buffers(key, version, response, 1, OWN)) == expected
        assert b"".join(finished(codec.write_response_in_pieces(key, version, response, 1, OWN))) == expected
        if prefixed(foreign, version, "@acme/prod.70/"):
            refused += 1
            for translation in OWN, ROOT_TRANSLATION:
                with pytest.raises(ForeignName):
                    codec.write_response_buffers(key, version, foreign, 1, translation)
    assert refused > 30


def test_resource_type_decides_whether_its_name_gets_the_namespace_prefix():
    kind = m.DescribeConfigsRequest
    resources = [
        kind.DescribeConfigsResource(resource_type=each, resource_name="partner") for each in (2, 4, 32)
    ]
    body = codec.write_request(ApiKey.DESCRIBE_CONFIGS, 4, kind(resources=resources))
    parsed = codec.parse_request(ApiKey.DESCRIBE_CONFIGS, 4, body, 0, OWN).resources
    assert [each.resource_name for each in parsed] == ["@zeta/prod.9/orders", "partner", PREFIX + "partner"]


def test_metadata_of_a_shared_topic_has_the_real_name_for_its_owner_and_the_alias_for_importers():
    shared = SharedTopic(m.MetadataResponse.MetadataResponseTopic(name="@zeta/prod.9/orders"))

    def shown(translation):
        frame = codec.write_response_buffers(3, 8, m.MetadataResponse(topics=[shared]), 1, translation)
        return codec.parse_response(3, 8, b"".join(frame), 8).topics[0].name

    owner = Translation("@zeta/prod.9/")
    assert [shown(each) for each in (OWN, owner, OWN, owner)] == ["partner", "orders"] * 2
    with pytest.raises(ForeignName):
        shown(ROOT_TRANSLATION)


@pytest.mark.parametrize("name", ["orders", "@", "@/", "@/x", "@/@/x", PREFIX, PREFIX + "x", "@/" + PREFIX])
@pytest.mark.parametrize(("translation", "realm"), [(OWN, "acme/prod"), (ROOT_TRANSLATION, "")])
def test_namespace_codec_never_translates_a_name_into_another_namespace(translation, realm, name):
    stored = translation.stored(name)
    assert (realm_of(stored), prefix_of(stored)) == (realm, translation.prefix)
    assert translation.local(stored) == strip_namespace_prefix(stored) == name
