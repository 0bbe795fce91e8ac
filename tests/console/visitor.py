"""Somebody who calls the console's routes as its pages do."""

from __future__ import annotations

from dataclasses import replace
from urllib.parse import urlencode

from tests.conformance.web import Answer, Web


class Visitor:
    def __init__(self, web: Web) -> None:
        self.login = web.post("/console/session", None)
        assert self.login.status == 201, self.login.text
        self.cookie = {"Cookie": self.login.headers["set-cookie"].partition(";")[0]}
        self.token = {"X-CSRF-Token": self.login.json["csrf_token"]}
        self.web = replace(web, authorization=None, headers=self.cookie | self.token)

    def ask(self, method: str, route: str, /, **values: object) -> Answer:
        query = f"?{urlencode(values)}" if method == "GET" else ""
        return self.web.ask(method, f"/console/api{route}{query}", values)

    def do(self, method: str, route: str, /, **values: object):
        answer = self.ask(method, route, **values)
        assert answer.status < 300, answer.text
        return answer.json

    def get(self, route: str, **query: object):
        return self.do("GET", route, **query)

    def pages(self, topic: str, **wanted: object):
        route = "search-as" if "member" in wanted else "search"
        while wanted.get("left") != {}:
            page = self.do("POST", f"/topics/{topic}/{route}", **wanted)
            assert not page["unavailable"] and not page["unreadable"], page
            yield page
            wanted |= {"left": page["left"], "paused_at": page["paused_at"]}

    def found(self, topic: str, **wanted: object) -> list[tuple[int, int]]:
        """The partition and offset of every match."""
        pages = self.pages(topic, **wanted)
        return [(item["partition"], item["offset"]) for page in pages for item in page["items"]]
