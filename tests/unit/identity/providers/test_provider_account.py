"""When the provider's own password is sent again after a refusal."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from rivven.identity.providers.provider_account import FIRST_HOLD_SECS, LATER_HOLD_SECS, ProviderAccount


class Directory:
    """Servers that accept one password, and the clock of the nodes that ask them."""

    def __init__(self):
        self.now, self.accepted, self.configured = 0.0, "new", "old"
        self.sent = []

    def node(self):
        return ProviderAccount("cn=rivven", lambda: self.configured, lambda: self.now)

    def log_in(self, node, server="a"):
        def send(password):
            self.sent.append(server)
            return "" if password == self.accepted else "invalid credentials"

        return not node.log_in(server, send)


def test_refused_password_is_sent_again_after_two_minutes_and_then_hourly():
    directory = Directory()
    node, times = directory.node(), []
    for directory.now in range(0, 3 * LATER_HOLD_SECS, 10):
        assert not directory.log_in(node)
        times += [directory.now] * (len(directory.sent) - len(times))
    assert times == [0, *(FIRST_HOLD_SECS + hours * LATER_HOLD_SECS for hours in range(3))]
    assert node.refusal() == "invalid credentials"


def test_changed_password_is_sent_at_once():
    directory = Directory()
    node = directory.node()
    assert not directory.log_in(node)
    directory.configured = "new"
    assert node.refusal() == ""
    assert directory.log_in(node)


def test_cleared_refusal_is_sent_at_once():
    directory = Directory()
    node = directory.node()
    assert not directory.log_in(node)
    directory.accepted = "old"
    assert not directory.log_in(node)
    assert node.clear() == 1
    assert directory.log_in(node)


def test_only_two_servers_get_a_refused_password():
    directory = Directory()
    node = directory.node()
    assert not any(directory.log_in(node, server) for server in "abcabc")
    assert directory.sent == ["a", "b"]


def test_server_that_lags_stops_no_other():
    directory = Directory()
    node = directory.node()
    assert not directory.log_in(node, "a")
    directory.now, directory.accepted = 1, "old"
    assert directory.log_in(node, "b")
    assert node.refusal() == ""


def test_node_that_hears_of_a_refusal_waits_until_it_hears_of_an_acceptance():
    directory = Directory()
    first, second, news = directory.node(), directory.node(), []
    first.on_news = lambda: (news.append(directory.now), second.hear(first.answers()))
    second.extra_hold_secs = 5
    assert not directory.log_in(first)
    assert not directory.log_in(second)
    directory.now, directory.accepted = FIRST_HOLD_SECS, "old"
    assert not directory.log_in(second)
    assert directory.sent == ["a"]
    assert directory.log_in(first) and directory.log_in(second) and directory.log_in(first)
    assert news == [0, FIRST_HOLD_SECS]


@pytest.mark.parametrize("has_answer", [True, False])
def test_logins_at_once_send_a_doubtful_password_once(has_answer):
    arrived, sent = threading.Barrier(8), []
    node = ProviderAccount("cn=rivven", lambda: (arrived.wait(60), "old")[1])

    def send(password):
        sent.append(password)
        if not has_answer:
            raise TimeoutError
        return "invalid credentials"

    with ThreadPoolExecutor(8) as threads:
        logins = [threads.submit(node.log_in, "a", send) for _ in range(8)]
    if has_answer:
        assert all(each.result() for each in logins) and sent == ["old"]
    else:
        assert all(isinstance(each.exception(), TimeoutError) for each in logins)
