"""The guide's settings for Active Directory, with Samba as the domain controller."""

from __future__ import annotations

import re

import pytest
import yaml
from confluent_kafka import KafkaError

from rivven.plugins import Identity, Refused
from tests.architecture.source import ROOT
from tests.cli.in_process import Terminal
from tests.conformance import wire
from tests.conformance.client import Client
from tests.interop import with_confluent as confluent
from tests.interop.samples import samples
from tests.shipped.connection import Account
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.samba import URL, USERS, DomainController
from tests.shipped.slapd import SUFFIX, provider_with

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(900)]

SERVICE, ANN = Account("rivven", "Reads-the-domain-1"), Account("Ann", "Works-in-sales-1")


def settings_of_the_guide(domain, password_file):
    password_file.touch(mode=0o600)
    password_file.write_text(SERVICE.password)
    block = re.findall(r"(?s)```yaml\n(.*?)```", (ROOT / "docs/secure/ldap.md").read_text())[1]
    own = {"urls": [URL], "ca_path": str(domain.pki.ca), "bind_password": f"file:{password_file}"}
    return yaml.safe_load(block) | own | {"server_timeout_secs": 60}


def test_domain_user_has_nested_groups_and_loses_its_session_when_disabled(tmp_path):
    with DomainController(tmp_path) as domain:
        domain.add_user("rivven", SERVICE)
        ann = domain.add_user(r"Lee\, Ann (Sales)", ANN)
        kafka = domain.add(f"ou=Kafka,{SUFFIX}", objectClass=b"organizationalUnit")
        sales = domain.add(f"cn=Sales,{USERS}", objectClass=b"group", member=ann.encode())
        writers = domain.add(f"cn=writers,{kafka}", objectClass=b"group", member=sales.encode())
        domain.add(f"cn=staff,{kafka}", objectClass=b"group", member=writers.encode())
        settings = settings_of_the_guide(domain, tmp_path / "password")

        # A search from the domain's root also returns references, to the configuration for example.
        whole = {
            "urls": ["ldap://127.0.0.1"],
            "user_base": SUFFIX,
            "group_base": SUFFIX,
            "groups_by": "search",
        }
        searching = provider_with(settings | whole)
        assert searching.check_password("ANN", ANN.password) == Identity("Ann", ["Sales", "staff", "writers"])
        assert isinstance(searching.check_password("ann", SERVICE.password), Refused)

        provider = {"name": "ldap", "settings": settings, "timeout_secs": 60, "recheck_secs": 3}
        broker = PlainLoginBroker(tmp_path / "broker", extra={"auth": {"password_provider": provider}})
        with broker.unharmed():
            operator, typed = Terminal(broker), Account("ann", ANN.password)
            operator("topic create orders --partitions 1")
            operator("acl create --principal group:staff --resource topic:orders --action produce --allow")
            known = Terminal(broker, typed).json("whoami")
            assert (known["principal"], known["groups"]) == ("User:Ann", ["staff", "writers"])
            assert confluent.produce(broker.connection(account=typed), "orders", samples(2)) == [0, 1]
            with Client(broker.connection(account=typed)) as session:
                domain.disable(ann)
                with pytest.raises((wire.Closed, OSError)):
                    broker.until(lambda: not session.metadata())
            with pytest.raises(wire.Refused) as refusal:
                Client(broker.connection(account=typed))
            assert refusal.value.code == KafkaError.SASL_AUTHENTICATION_FAILED
        assert "disabled" in searching.look_up("Ann").reason
