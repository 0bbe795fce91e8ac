"""What a node tells the others of its secrets."""

from types import SimpleNamespace

from rivven.app.keys.accepted_secrets_report import SecretReporter
from rivven.config.secrets import SecretReference
from rivven.peers.secret import new_secret


async def test_secret_that_was_typed_in_place_of_its_reference_is_not_sent():
    secret = new_secret()

    async def read_config():
        return SimpleNamespace(cluster=SimpleNamespace(secret=SecretReference(f"env:{secret}")))

    services = SimpleNamespace(
        cluster=SimpleNamespace(
            links=SimpleNamespace(secret_ids=(), dropped_secret_ids=(), secrets_of_connections=set)
        ),
        metadata=SimpleNamespace(image=SimpleNamespace(nodes=SimpleNamespace(by_id={}))),
        secret_rotation=SimpleNamespace(held=dict),
        read_config=read_config,
    )
    report = await SecretReporter(services, stored=True).answer(None)
    assert "no such variable" in report.unreadable and secret not in str(report)
