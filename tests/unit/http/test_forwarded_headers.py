"""Which address of a forwarded header counts as the client."""

from __future__ import annotations

import pytest

from rivven.http.forwarded_headers import Hop, HttpProxies, UnknownClient

XFF, FORWARDED = "x-forwarded-for", "forwarded"


def client(header, *lines, sent_as=None):
    proxies = HttpProxies(["10.0.0.0/24"], header, end_tls=True)
    return proxies.client_in([((sent_as or header).encode(), line.encode()) for line in lines])


@pytest.mark.parametrize(
    ("header", "lines", "host"),
    [
        (XFF, ["192.0.2.7"], "192.0.2.7"),
        (XFF, ["198.51.100.1, 192.0.2.7, 10.0.0.6"], "192.0.2.7"),
        (XFF, ["10.0.0.9, nonsense", "192.0.2.7"], "192.0.2.7"),
        (XFF, ["10.0.0.9, 10.0.0.6"], "10.0.0.9"),
        (XFF, ["192.0.2.7:5000, ::ffff:10.0.0.6"], "192.0.2.7"),
        (XFF, ["::ffff:192.0.2.7"], "192.0.2.7"),
        (XFF, ["[2001:DB8:0::1]:5000"], "2001:db8::1"),
        (XFF, ["2001:db8::1:54321"], "2001:db8::1"),
        (XFF, ["2001:db8:1:2:3:4:5:6:443, 10.0.0.6:50000"], "2001:db8:1:2:3:4:5:6"),
        (XFF, ["2001:db8::1:443"], "2001:db8::1:443"),
        (FORWARDED, ['for=198.51.100.1, For="[2001:db8::1]:80";proto=https, for=10.0.0.6'], "2001:db8::1"),
        (FORWARDED, ['for=198.51.100.1;open=", for=192.0.2.7'], "192.0.2.7"),
        (FORWARDED, ['host="a;for=198.51.100.1";for=192.0.2.7'], "192.0.2.7"),
    ],
)
def test_client_is_the_rightmost_address_outside_the_trusted_networks(header, lines, host):
    assert client(header, *lines) == Hop(host, unencrypted=False)


@pytest.mark.parametrize(
    ("header", "line"),
    [
        (XFF, "192.0.2.7, unknown"),
        (XFF, "192.0.2.7,, 10.0.0.6"),
        (XFF, "2001:db8::1:65536"),
        (XFF, "2001:db8:1:54321"),
        (XFF, "2001:db8:1:2:3:4:5:6:abcd"),
        (XFF, "fe80::1%any text"),
        (FORWARDED, "for=192.0.2.7, for=_hidden"),
        (FORWARDED, "for=192.0.2.7, proto=https"),
        (FORWARDED, "for=192.0.2.7;for=198.51.100.1"),
        (FORWARDED, 'for=192.0.2.7;host="a,for=198.51.100.1;b="'),
    ],
)
def test_entry_without_an_address_is_refused_and_not_skipped(header, line):
    with pytest.raises(UnknownClient):
        client(header, line)


def test_header_of_the_other_kind_is_ignored():
    assert client(XFF, "for=192.0.2.7", sent_as=FORWARDED) is None
    assert client(FORWARDED, "192.0.2.7", sent_as=XFF) is None


def test_forwarded_element_tells_that_the_client_used_plain_http():
    assert client(FORWARDED, "for=192.0.2.7;proto=http") == Hop("192.0.2.7", unencrypted=True)
