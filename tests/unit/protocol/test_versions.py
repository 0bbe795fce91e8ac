"""ApiVersions: cached answers, the answer to versions we do not know, software names, features."""

from __future__ import annotations

import pytest

from rivven.protocol import codec, versions
from rivven.protocol import messages as m
from rivven.protocol.api import API_RANGES, ApiKey
from rivven.protocol.versions import ApiVersionsAnswers


def parsed(answers: ApiVersionsAnswers, version: int) -> m.ApiVersionsResponse:
    frame = b"".join(codec.write_response_buffers(ApiKey.API_VERSIONS, version, answers.answer(version), 6))
    assert frame[4:8] == bytes([0, 0, 0, 6]), "the response header is always v0"
    answer: m.ApiVersionsResponse = codec.parse_response(ApiKey.API_VERSIONS, version, frame, 8)
    return answer


@pytest.mark.parametrize("version", range(5))
def test_each_api_versions_response_lists_every_version_range(version: int) -> None:
    answer = parsed(ApiVersionsAnswers(API_RANGES), version)
    assert {k.api_key: (k.min_version, k.max_version) for k in answer.api_keys} == API_RANGES
    assert answer.error_code == 0
    # aiokafka stops on an entry whose minimum is above its maximum.
    assert all(k.min_version <= k.max_version for k in answer.api_keys)


def test_api_versions_response_is_encoded_once_and_cached() -> None:
    answers = ApiVersionsAnswers(API_RANGES)
    assert answers.answer(3) is answers.answer(3)


def test_unknown_api_versions_version_is_answered_in_the_layout_of_version_0() -> None:
    frame = versions.unsupported_version_frame(bytes([0, 18, 0, 9, 1, 2, 3, 4]) + b"\xff" * 20)
    assert frame[:8] == bytes([0, 0, 0, 16, 1, 2, 3, 4])
    answer = codec.parse_response(ApiKey.API_VERSIONS, 0, frame, 8)
    entry = m.ApiVersionsResponse.ApiVersion(api_key=18, min_version=0, max_version=5)
    assert answer == m.ApiVersionsResponse(error_code=35, api_keys=[entry])


@pytest.mark.parametrize("name", ["librdkafka", "a", "apache-kafka-java", "v1.2.3", "A--.b", "0"])
def test_valid_client_software_names_are_accepted(name: str) -> None:
    assert versions.is_valid_client_software(name, name)


@pytest.mark.parametrize("name", ["", "-a", "a-", ".a", "a.", "a b", "a_b", "ä", "a\n", "a/b"])
def test_invalid_client_software_names_are_refused(name: str) -> None:
    assert not versions.is_valid_client_software(name, "1.0")
    assert not versions.is_valid_client_software("a", name)


def test_malformed_client_software_gets_invalid_request_from_api_versions_v3() -> None:
    answers = ApiVersionsAnswers(API_RANGES)
    refused = answers.answer_to(3, "", "")
    assert codec.parse_response(ApiKey.API_VERSIONS, 3, refused.body) == m.ApiVersionsResponse(error_code=42)
    assert answers.answer_to(2, "", "") is answers.answer(2)
    assert answers.answer_to(3, "librdkafka", "2.16.1") is answers.answer(3)


def test_features_with_minimum_zero_are_hidden_from_api_versions_v3() -> None:
    answers = ApiVersionsAnswers(
        API_RANGES,
        supported_features={"group.version": (0, 1), "metadata.version": (1, 25)},
        finalized_features={"metadata.version": (1, 25)},
        finalized_features_epoch=4,
    )
    assert [f.name for f in parsed(answers, 3).supported_features] == ["metadata.version"]
    answer = parsed(answers, 4)
    assert [(f.name, f.min_version, f.max_version) for f in answer.supported_features] == [
        ("group.version", 0, 1),
        ("metadata.version", 1, 25),
    ]
    (finalized,) = answer.finalized_features
    assert (finalized.min_version_level, finalized.max_version_level) == (1, 25)
    assert answer.finalized_features_epoch == 4
    assert parsed(answers, 2).supported_features == []


PROMISED = """
0:0-13 1:4-18 2:1-11 3:0-13 8:2-10 9:1-10 10:0-6 11:0-9 12:0-4 13:0-5 14:0-5 15:0-6 16:0-5 17:0-1 18:0-5
19:2-7 20:1-6 21:0-2 22:0-5 23:2-4 24:0-3 25:0-4 26:0-5 27:1-2 28:0-5 29:1-3 30:1-3 31:1-3 32:1-4 33:0-2
34:1-2 35:1-5 36:0-2 37:0-3 38:1-3 39:1-2 40:1-2 41:1-3 42:0-3 43:0-2 44:0-1 45:0-1 46:0 47:0 48:0-1
49:0-1 50:0 51:0 55:0-2 57:0-2 60:0-2 61:0 64:0 65:0 66:0-2 68:0-1 69:0-1 71:0 72:0 74:0-1 75:0 76:1
77:1 78:1-2 79:1-2 88:0-1 89:0-1 90:0-1 91:0 92:0
"""
"""Every API key that clients and tools of Kafka 4.x use at a broker, with its versions."""


def test_offered_api_version_ranges_cover_what_kafka_clients_need() -> None:
    offered = [
        f"{key:d}:{low}" + (f"-{high}" if high > low else "")
        for key, (low, high) in sorted(API_RANGES.items())
    ]
    assert offered == PROMISED.split()
