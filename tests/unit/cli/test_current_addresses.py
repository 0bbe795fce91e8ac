"""What becomes of an answer that somebody has forged on a connection without TLS."""

from io import StringIO
from types import SimpleNamespace

from rivven_cli.current_addresses import current_servers
from rivven_client.profile import Profile


def test_advertised_name_cannot_add_a_line_to_a_client_file(monkeypatch):
    nodes = enumerate(["typed:9092", "forged\nplugin.library.paths=x:9092", "second:9092"])
    monkeypatch.setattr("rivven_client.kafka_realm.connect", lambda *_: StringIO())
    monkeypatch.setattr("rivven_client.admin.topics.cluster_info", lambda _: SimpleNamespace(nodes=nodes))
    assert (
        current_servers(Profile("open", {"bootstrap.servers": "typed:9092"}), 1) == "typed:9092,second:9092"
    )
