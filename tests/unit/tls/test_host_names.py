"""A reload never takes an advertised name away from a certificate that works."""

import pytest

from rivven.config.tls import TlsConfig
from rivven.tls.reloadable_section import TlsSection
from tests.shipped.authority import DAY_S, Authority, rsa_key
from tests.unit.tls.material import Clock

ROOT = Authority()


def write(directory, stem, *dns, **more):
    certificate, key = ROOT.issue(dns=dns, **more).write(directory, stem)
    return {"cert_path": certificate, "key_path": key}


def loaded(settings, *hosts):
    section = TlsSection(TlsConfig.model_validate(settings), "server.tls", hosts=hosts)
    section.load(Clock().now_ms())
    return section


def missing(section):
    return {key: hosts for key, hosts in section.missing_hosts().items() if hosts}


@pytest.mark.parametrize(
    ("host", "names", "is_for_it"),
    [
        ("A.example.org", {"dns": ["a.EXAMPLE.org"]}, True),
        ("a.example.org", {"dns": ["*.example.org"]}, True),
        ("a.b.example.org", {"dns": ["*.example.org"]}, False),
        ("a.example.org", {"name": "a.example.org", "dns": []}, True),
        ("a.example.org", {"name": "a.example.org", "dns": ["b.example.org"]}, False),
        ("::1", {"addresses": ["0:0::1"]}, True),
        ("192.0.2.1", {"dns": ["192.0.2.1"]}, False),
    ],
)
def test_names_count_as_clients_count_them(tmp_path, host, names, is_for_it):
    certificate, key = ROOT.issue(**names).write(tmp_path, "leaf")
    assert (not missing(loaded({"cert_path": certificate, "key_path": key}, host))) is is_for_it


def test_certificate_of_another_node_is_refused_until_the_old_one_has_ended(tmp_path):
    section = loaded(write(tmp_path, "leaf", "a.test", "spare.test", seconds=DAY_S), "a.test", "never.test")
    write(tmp_path, "leaf", "b.test")
    reload = section.read_again(Clock().now_ms())
    assert (reload.changed, reload.now) == ((), section.in_force)
    assert ["is not for a.test," in problem for problem in reload.problems] == [True]
    assert section.read_again(Clock().now_ms() + int(2000 * DAY_S)).changed == ("server.tls.cert_path",)
    write(tmp_path, "leaf", "a.test")
    assert section.read_again(Clock().now_ms()).changed == ("server.tls.cert_path",)


def test_each_pair_needs_only_the_names_of_the_clients_that_get_it(tmp_path):
    rsa = rsa_key()
    settings = write(tmp_path, "leaf", "a.test", "b.example.org") | {
        "certificates": [write(tmp_path, "rsa", "a.test", key=rsa)],
        "sni": {"*.example.org": write(tmp_path, "named", "b.example.org")},
    }
    section = loaded(settings, "a.test", "b.example.org")
    assert not missing(section)
    write(tmp_path, "leaf", "a.test")
    write(tmp_path, "rsa", "other.test", key=rsa)
    write(tmp_path, "named", "c.example.org")
    reload = section.read_again(Clock().now_ms())
    assert (reload.changed, len(reload.problems)) == (("server.tls.cert_path",), 2)
    assert sorted(missing(loaded(settings, "a.test", "b.example.org")).values()) == [
        ["a.test"],
        ["b.example.org"],
    ]
