"""Stages with the keys in OpenBao, whose AppRole two refused logins lock."""

import json

BAO, PROXY = "127.0.0.1:8201", "127.0.0.1:8200"
"""OpenBao keeps its keys in memory, so an outage is that of a proxy in front of it."""
TOKEN = "root-token-of-a-test"
ROLE = "auth/approle/role/rivven"
SECRET_ID = "/etc/rivven/secret-id"


def start_openbao(server):
    options = f"-dev -dev-no-store-token -dev-root-token-id={TOKEN} -dev-listen-address={BAO}"
    server.as_root(f"systemd-run --unit bao --uid 0 bao server {options}")
    server.wait_until("journalctl --unit bao | grep 'Root Token'")
    _call(server, "sys/mounts/transit", type="transit")
    _call(server, "transit/keys/rivven", type="aes256-gcm96")
    _call(server, "sys/policies/acl/rivven", policy='path "transit/*" { capabilities = ["read", "update"] }')
    _call(server, "sys/auth/approle", type="approle")
    _call(server, "sys/auth/approle/tune", user_lockout_config={"lockout_threshold": "2"})
    _call(server, ROLE, token_policies="rivven", role_id="rivven")
    _start_proxy(server)


def set_up_a_node_with_approle(server):
    auth = {"method": "approle", "role_id": "rivven", "secret_id": f"file:{SECRET_ID}"}
    vault = json.dumps({"address": f"http://{PROXY}", "key": "rivven", "auth": auth})
    _call(server, f"{ROLE}/custom-secret-id", secret_id="first")
    server.operator.run(rf"""
        rivven setup broker.example.com --use
        cd rivven-setup/node-1
        sed -i 's|key_source: file|key_source: vault\n    vault: {vault}|' etc/rivven.yaml
        echo first > etc/secret-id
        sudo sh install.sh
    """)


def retry_while_the_key_service_is_down(server):
    server.as_root("systemctl stop proxy.socket proxy.service")
    _fail_to_start(server, times=1)
    _start_proxy(server)
    server.wait_until_serving()


def restart_with_an_expired_secret_id(server):
    server.as_root("systemctl stop rivven")
    _call(server, f"{ROLE}/secret-id/destroy", secret_id="first")
    _fail_to_start(server, times=3)
    _call(server, f"{ROLE}/custom-secret-id", secret_id="second")
    server.as_root(f"echo second > {SECRET_ID}")
    server.wait_until_serving()
    server.assert_no_record_is_lost()

    # Without the broker's guard, those restarts would have locked the role.
    logins = [_can_log_in(server, secret_id) for secret_id in ("second", "first", "first", "second")]
    assert logins == [True, False, False, False], logins


def _can_log_in(server, secret_id):
    body = json.dumps({"role_id": "rivven", "secret_id": secret_id})
    return "client_token" in server.as_root(f"curl -sS --json '{body}' http://{BAO}/v1/auth/approle/login")


def _fail_to_start(server, times):
    count = "journalctl --unit rivven | grep 'Main process exited.*status=8/' | wc -l"
    before = int(server.as_root(count))
    server.as_root("systemctl --no-block restart rivven")
    server.wait_until(f"[ $({count}) -ge {before + times} ]")


def _start_proxy(server):
    proxy = f"/lib/systemd/systemd-socket-proxyd {BAO}"
    server.as_root(f"systemd-run --collect --unit proxy --socket-property ListenStream={PROXY} {proxy}")


def _call(server, path, **body):
    curl = f"curl -sS --fail-with-body --header 'X-Vault-Token: {TOKEN}'"
    server.as_root(f"{curl} --json '{json.dumps(body)}' http://{BAO}/v1/{path}")
