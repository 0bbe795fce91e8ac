"""The routes for records over HTTP, on one connection. If the broker closes it unannounced, a call fails."""

import http.client
import json
from base64 import b64decode, b64encode
from functools import partial
from typing import NamedTuple
from urllib.parse import urlencode, urlsplit

from tests.conformance.web import SECONDS_MAX, Answer, web_of
from tests.shipped.pki import https_context
from tests.shipped.waiting import until


class Read(NamedTuple):
    partition: int
    offset: int
    timestamp: int
    key: bytes | None
    value: bytes | None
    headers: list[tuple[str, bytes | None]]


def media_type(kind):
    return f"application/vnd.kafka.{kind}.v2+json"


def base64_of(content):
    return None if content is None else b64encode(content).decode()


def once_available(ask):
    """The first answer that is no 503, as while the rule engine is busy."""
    return until(lambda: (answer := ask()).status != 503 and answer)


def _bytes_of(members, name):
    if (encoded := members.get(f"{name}_base64")) is not None:
        return b64decode(encoded, validate=True)
    return None if members[name] is None else members[name].encode()


def records_of(answer):
    """The records of an answer to GET, with their bytes."""
    assert answer.status == 200, answer.text
    return [
        Read(
            each["partition"],
            each["offset"],
            each["timestamp"],
            _bytes_of(each, "key"),
            _bytes_of(each, "value"),
            [(header["key"], _bytes_of(header, "value")) for header in each["headers"]],
        )
        for each in answer.json["records"]
    ]


class RecordsHttp:
    def __init__(self, broker, account=None):
        web = web_of(broker).as_user(account or broker.admin)
        self._authorization = web.authorization
        self._http = http.client.HTTPSConnection(
            "localhost", urlsplit(web.url).port, context=https_context(web.ca), timeout=SECONDS_MAX
        )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._http.close()

    def ask(self, method, path, body=None, content_type=None):
        headers = {"Authorization": self._authorization}
        if content_type is not None:
            headers["Content-Type"] = content_type
        self._http.request(method, f"/rest{path}", body, headers)
        answer = self._http.getresponse()
        return Answer(answer.status, answer.headers, answer.read())

    def post_batch(self, topic, key, value, headers=()):
        """One record, in the envelope of the REST Proxy."""
        record = {"key": base64_of(key), "value": base64_of(value)}
        record["headers"] = [{"key": name, "value": base64_of(content)} for name, content in headers]
        return self.ask("POST", f"/topics/{topic}", json.dumps({"records": [record]}), media_type("binary"))

    def post_value(self, topic, value):
        return self.ask("POST", f"/topics/{topic}/records", value, "application/octet-stream")

    def get(self, topic, query):
        return self.ask("GET", f"/topics/{topic}/records?{urlencode(query)}")

    def pages(self, topic):
        """The answers from the topic's start, up to the first one without records."""
        query = {"from": "earliest"}
        while True:
            yield (answer := once_available(partial(self.get, topic, query)))
            if not records_of(answer):
                return
            query = {"cursor": answer.json["cursor"]}
