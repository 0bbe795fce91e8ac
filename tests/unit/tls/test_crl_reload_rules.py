"""Revocation lists only become stricter, also those of issuing CAs that only clients send."""

from __future__ import annotations

import logging
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509

from rivven.config.models import Config
from rivven.config.tls import TlsConfig
from rivven.tls import crl_reload_rules
from rivven.tls.client_trust import Distrusted
from rivven.tls.config_verification import PROBLEM, verify_config
from rivven.tls.files import TlsConfigError
from rivven.tls.reloadable_section import TlsSection
from rivven.tls.stored_crls import StoredCrls
from tests.conformance.client import now_ms
from tests.shipped.authority import DAY_S, Authority, point


class Company:
    """A root in `ca_path`, `depth` CAs below it, and a revoked and a valid client of the lowest."""

    def __init__(self, directory, depth=1):
        self.directory = directory
        self.root = self.issuing = Authority("root")
        for level in range(1, depth + 1):
            self.parent = self.issuing
            self.issuing = Authority("issuing" if level == depth else f"policy {level}", self.parent)
        self.valid, self.revoked = self.issuing.issue("valid"), self.issuing.issue("revoked")
        self.root_list, self.list = self.root.crl(begin=-600), self.issuing.crl(self.revoked, begin=-600)
        certificate, key = self.root.issue().write(directory, "server")
        self.ca, self.crl = directory / "ca.crt", directory / "clients.crl"
        self.ca.write_bytes(self.root.pem)
        self.crl.write_bytes(self.root_list + self.list)
        self.settings = TlsConfig(
            cert_path=certificate, key_path=key, ca_path=self.ca, client_auth="required", crl_path=self.crl
        )
        self.ahead_ms = 0
        self.section = TlsSection(self.settings, "server.tls")
        self.section.load(now_ms())

    def publish(self, *parts):
        """The problems after the file has got this content."""
        self.crl.write_bytes(b"".join(parts))
        return self.reload()

    def reload(self):
        reload = self.section.read_again(now_ms() + self.ahead_ms)
        self.section.take(reload)
        return "\n".join(reload.problems)

    def store(self):
        StoredCrls(self.directory, "server.tls").write(lambda: self.section.in_force.lists)

    def restart(self):
        self.store()
        self.section = TlsSection(self.settings, "server.tls")
        self.section.load(now_ms(), StoredCrls(self.directory, "server.tls").read())
        return "\n".join(self.section.crl_problems)

    def admits(self, client):
        return not isinstance(self.section.trust().verify(client.ders, now_ms()), Distrusted)

    def watched(self):
        return sorted(crl.issuer for crl in self.section.trust().crls)


@pytest.fixture
def company(tmp_path):
    return Company(tmp_path)


@pytest.mark.parametrize("depth", [1, 3])
@pytest.mark.parametrize("seen", [True, False])
def test_list_of_an_issuing_ca_counts_on_when_the_file_loses_it(tmp_path, depth, seen):
    company = Company(tmp_path, depth)
    if seen:
        assert company.admits(company.valid)
    why = "is still trusted through CN=root" if seen else "clients may send that authority"
    for problems in (company.publish(company.root_list), company.reload(), company.restart()):
        assert "has no list of CN=issuing" in problems and why in problems
    assert not company.admits(company.revoked)
    assert company.admits(company.valid)
    assert company.watched() == ["CN=issuing", "CN=root"]
    assert company.publish(company.root_list, company.issuing.crl(company.revoked)) == ""


def test_list_of_a_ca_in_the_middle_of_the_chain_counts_on(tmp_path):
    company = Company(tmp_path, depth=2)
    assert company.publish(company.root_list, company.parent.crl(company.issuing), company.list) == ""
    assert "has no list of CN=policy 1" in company.publish(company.root_list, company.list)
    assert not company.admits(company.valid)


def test_a_lost_list_delays_no_other_revocation(company):
    direct = company.root.issue("direct")
    assert company.publish(company.root.crl(direct))
    assert not company.admits(direct)


@pytest.mark.parametrize("extensions", [[], [point("http://ca/moved")]], ids=["same point", "moved"])
def test_an_older_list_of_an_issuing_ca_does_not_count(company, extensions):
    older = company.issuing.crl(begin=-1200, extensions=extensions)
    for problems in (company.publish(company.root_list, older), company.restart()):
        assert "CN=issuing is older than the one in force" in problems
        assert not company.admits(company.revoked)
        assert company.admits(company.valid)


def test_the_crl_number_orders_lists_of_the_same_second(company, monkeypatch):
    start = datetime.now(UTC)
    monkeypatch.setattr("tests.shipped.authority._moment", lambda seconds: start + timedelta(seconds=seconds))
    first = company.issuing.crl(extensions=[(x509.CRLNumber(1), False)])
    second = company.issuing.crl(company.revoked, extensions=[(x509.CRLNumber(2), False)])
    assert company.publish(company.root_list, second, first) == ""
    assert not company.admits(company.revoked)
    assert "older" in company.publish(company.root_list, first)
    assert not company.admits(company.revoked)


def test_a_forged_list_does_not_replace_that_of_a_known_issuing_ca(company):
    assert company.admits(company.valid)
    forged = company.issuing.crl(signed_by=Authority().key, begin=0)
    for problems in (company.publish(company.root_list, forged), company.restart()):
        assert "CN=issuing is not signed by that authority" in problems
        assert not company.admits(company.revoked)
        assert company.admits(company.valid)
    assert company.publish(company.root_list, company.list) == ""


def test_a_forged_list_of_an_unknown_issuing_ca_refuses_its_clients_and_is_then_reported(company):
    company.publish(company.root_list, company.issuing.crl(signed_by=Authority().key))
    assert not company.admits(company.revoked)
    assert "CN=issuing is not signed by that authority" in company.reload()
    assert not company.admits(company.revoked)
    assert company.publish(company.root_list, company.list) == ""
    assert company.admits(company.valid)


def test_the_list_of_a_namesake_does_not_replace_that_of_an_issuing_ca(company):
    namesake = Authority("issuing", company.root)
    assert "has no list of CN=issuing" in company.publish(company.root_list, namesake.crl())
    assert not company.admits(company.revoked)
    assert company.admits(namesake.issue())


def test_a_distribution_point_may_move_but_not_disappear(company):
    first, second = (
        company.issuing.crl(company.revoked, extensions=[point(f"http://ca/{name}")]) for name in "ab"
    )
    assert company.publish(company.root_list, first) == ""
    assert company.publish(company.root_list, first, second) == ""
    assert "lacks one of the lists of CN=issuing" in company.publish(company.root_list, first)


def test_a_list_of_another_point_replaces_one_only_with_all_its_revocations(company):
    def at(name, *revoked, begin):
        return company.issuing.crl(*revoked, begin=begin, extensions=[point(f"http://ca/{name}")])

    assert company.publish(company.root_list, at("a", company.revoked, begin=-500)) == ""
    for problems in (company.publish(company.root_list, at("b", begin=-400)), company.restart()):
        assert "lacks one of the lists of CN=issuing" in problems
        assert not company.admits(company.revoked)
        assert company.admits(company.valid)
    assert company.publish(company.root_list, at("b", company.revoked, begin=-300)) == ""
    assert not company.admits(company.revoked)


def test_a_wrong_list_of_another_point_counts_only_if_it_revokes_more_and_can_be_put_right(company):
    def moved(*revoked):
        return company.issuing.crl(*revoked, extensions=[point("http://ca/moved")])

    assert "lacks one" in company.publish(company.root_list, moved())
    assert company.publish(company.root_list, company.list) == ""
    assert "lacks one" in company.publish(company.root_list, moved(company.valid))
    assert not company.admits(company.valid) and not company.admits(company.revoked)
    assert company.publish(company.root_list, moved(company.valid, company.revoked)) == ""
    assert company.reload() == ""


def test_a_list_of_end_entities_does_not_replace_one_that_revokes_a_ca(company):
    narrow = [point("http://ca/users", only_contains_user_certs=True)]
    assert company.publish(company.root.crl(company.issuing), company.list) == ""
    assert "lacks one" in company.publish(company.root.crl(begin=-1, extensions=narrow), company.list)
    assert not company.admits(company.valid)


@pytest.mark.parametrize("known_by", ["a client", "the file"])
def test_a_list_may_go_once_its_ca_is_revoked(company, known_by):
    if known_by == "a client":
        assert company.admits(company.valid)
    certificate = company.issuing.pem if known_by == "the file" else b""
    revoking = company.root.crl(company.issuing)
    assert company.publish(revoking, certificate) == ""
    assert company.publish(revoking) == company.restart() == ""
    assert company.watched() == ["CN=root"]
    assert not company.admits(company.valid)


def test_a_list_may_go_with_the_root_and_counts_again_if_the_root_returns(company):
    assert company.admits(company.valid)
    other = Authority("other")
    company.ca.write_bytes(other.pem)
    assert company.reload() == ""
    assert company.publish(other.crl()) == company.restart() == ""
    company.ca.write_bytes(other.pem + company.root.pem)
    assert "has no list of CN=issuing" in company.reload()
    assert not company.admits(company.revoked)


def test_a_retired_list_counts_for_a_new_certificate_of_the_same_ca(company):
    assert company.publish(company.root.crl(company.issuing), company.issuing.pem) == ""
    again = Authority("issuing", company.root, key=company.issuing.key)
    assert not isinstance(
        company.section.trust().verify((company.valid.der, again.der), now_ms()), Distrusted
    )
    assert "revoked" in company.section.trust().verify((company.revoked.der, again.der), now_ms()).reason
    assert "has no list of CN=issuing" in company.reload()


def test_the_report_of_a_list_whose_ca_no_client_sends_ends_with_the_list(company):
    assert company.publish(company.root.crl(seconds=3 * DAY_S))
    company.ahead_ms = int(2 * DAY_S * 1000)
    assert company.reload() == ""
    assert not company.admits(company.revoked)


def test_retired_lists_are_bounded(company, monkeypatch):
    monkeypatch.setattr(crl_reload_rules, "LISTS_MAX", 2)
    for number in range(4):
        stranger = Authority(f"stranger {number}")
        assert company.publish(company.root_list, company.list, stranger.crl(), stranger.pem) == ""
    assert len(company.section.in_force.lists.retired) == 2


def test_an_issuing_ca_that_never_had_a_list_is_admitted_with_one_warning(company, caplog):
    unlisted = Authority("unlisted", company.root)
    with caplog.at_level(logging.WARNING, "rivven.tls"):
        assert company.admits(unlisted.issue()) and company.admits(unlisted.issue())
        assert company.admits(company.valid)
    [warning] = caplog.messages
    assert "has no list of CN=unlisted" in warning
    assert company.reload() == ""


def test_a_certificate_in_the_file_of_lists_gives_no_trust(company):
    stranger = Authority("stranger")
    assert company.publish(company.root_list, company.list, stranger.pem) == ""
    assert not company.admits(stranger.issue())


def test_stored_lists_that_cannot_be_read_or_written_name_their_file(company):
    company.store()
    [path] = company.directory.glob("known-crls.*")
    path.write_bytes(path.read_bytes()[:100])
    with pytest.raises(TlsConfigError, match=r"known-crls\.server\.tls\.pem cannot be read"):
        StoredCrls(company.directory, "server.tls").read()
    with pytest.raises(TlsConfigError, match="cannot be stored for the next start"):
        StoredCrls(company.directory / "missing", "server.tls").write(lambda: company.section.in_force.lists)


def test_verify_config_names_a_list_that_the_broker_had_and_the_file_lacks(company):
    listener = {"name": "main", "bind": "127.0.0.1:9093", "advertised": "localhost:9093", "protocol": "ssl"}
    tls = company.settings.model_dump()
    config = Config.model_validate(
        {"data_dir": company.directory, "listeners": [listener], "server": {"tls": tls}}
    )

    def problems():
        found = verify_config(config, datetime.now(UTC), timedelta(0), None)
        return [finding.text for finding in found if finding.verdict == PROBLEM]

    company.store()
    assert problems() == []
    company.crl.write_bytes(company.root_list)
    [problem] = problems()
    assert "has no list of CN=issuing" in problem


def test_older_list_of_another_distribution_point_does_not_replace_the_one_in_force(company):
    older = company.issuing.crl(company.revoked, begin=-900, extensions=[point("http://crl.example/moved")])
    assert "CN=issuing" in company.publish(company.root_list, older)
    assert not company.admits(company.revoked)


def test_list_that_covers_only_authorities_does_not_replace_one_of_clients(company):
    narrow = company.issuing.crl(company.revoked, extensions=[point(only_contains_ca_certs=True)])
    assert "CN=issuing" in company.publish(company.root_list, narrow)
    assert not company.admits(company.revoked)
