"""An HTTP client for the routes of caches."""

import ssl

import httpx


def web(broker, account=None):
    account = account or broker.admin
    trust = ssl.create_default_context(cafile=broker.pki.ca)
    login = account.user, account.password
    return httpx.Client(base_url=broker.admin_url(), auth=login, verify=trust, timeout=60, trust_env=False)
