"""`--command-config` with the files of Java clients: real logins, at a listener and at the Admin API."""

from __future__ import annotations

import shutil
import socket
import ssl
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import pkcs12

from rivven_client import TLS
from rivven_client.sync import Admin
from tests.shipped.authority import Authority, pem_of
from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.command import execute

pytestmark = pytest.mark.slow

PASSWORD, KEY_PASSWORD = "canary-store", "canary-key"
SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule required"


@pytest.fixture(scope="module")
def clients():
    return Authority("clients")


@pytest.fixture(scope="module")
def broker(tmp_path_factory, clients, issuer):
    directory = tmp_path_factory.mktemp("java-files")
    (directory / "clients.crt").write_bytes(pem_of(clients.certificate))
    tls = {
        "cert_path": str(directory / "pki" / "server.crt"),
        "key_path": str(directory / "pki" / "server.key"),
        "ca_path": str(directory / "clients.crt"),
    }
    mechanisms = ["SCRAM-SHA-256", "OAUTHBEARER"]
    extra = {
        "listeners": [
            {"name": "sasl_ssl", "bind": "127.0.0.1:0", "protocol": "sasl_ssl", "sasl": mechanisms},
            {
                "name": "ssl",
                "bind": "127.0.0.1:0",
                "protocol": "ssl",
                "tls": tls | {"client_auth": "required"},
            },
        ],
        "admin": {"bind": "127.0.0.1:0", "tls": tls | {"client_auth": "optional"}},
        "auth": {
            "mtls_mapping": {"type": "common_name", "prefix": "cert-"},
            "oidc": {"issuers": [issuer.settings(prefix="idp-")]},
        },
    }
    with ShippedBroker(directory, extra=extra) as running:
        yield running


@pytest.fixture(scope="module")
def stores(broker, clients):
    """A client whose certificate an intermediate has signed, so that every store must give the chain."""
    directory = broker.directory
    shown = Authority("intermediate", issuer=clients).issue("duke")
    ca = x509.load_pem_x509_certificate(broker.connection().ca.read_bytes())
    trusted = [Authority("another").certificate, ca]
    chain = pem_of(shown.certificate, *shown.chain)

    def key(encryption):
        form = serialization.PrivateFormat.PKCS8
        return shown.key.private_bytes(serialization.Encoding.PEM, form, encryption)

    locked = serialization.BestAvailableEncryption(PASSWORD.encode())
    files = {
        "trust.pem": pem_of(*trusted),
        "ca.pem": pem_of(ca),
        "chain.pem": chain,
        "both.pem": key(serialization.NoEncryption()) + chain,
        "locked.pem": chain + key(serialization.BestAvailableEncryption(KEY_PASSWORD.encode())),
        "trust.p12": pkcs12.serialize_key_and_certificates(None, None, None, trusted, locked),
        "both.p12": pkcs12.serialize_key_and_certificates(
            b"duke", shown.key, shown.certificate, [ca, *shown.chain], locked
        ),
    }
    for name, content in files.items():
        (directory / name).write_bytes(content)
    return directory


@pytest.fixture
def rivven(broker, stores, tmp_path):
    """The command with a file of these lines; the stores are in its working directory."""

    def run(lines, *arguments, listener="ssl", encoding="utf-8"):
        file = tmp_path / "client.properties"
        address = broker.connection(listener).bootstrap
        file.write_bytes(
            f"bootstrap.servers={address}\nsecurity.protocol={listener}\n{lines}".encode(encoding)
        )
        options = ["--command-config", file, "--admin-url", broker.admin_url()]
        return execute([RIVVEN, *options, *arguments], cwd=stores)

    return run


def logs_in(rivven, lines, **how):
    for command in (["topic", "list"], ["auth", "token", "list"]):  # a listener, and the Admin API
        done = rivven(lines, *command, **how)
        assert (done.returncode, done.stderr) == (0, ""), command


def store(which, location, **others):
    lines = {"location": location, **others}
    return "".join(f"ssl.{which}store.{name}={value}\n" for name, value in lines.items())


def password_login(broker):
    return (
        f"sasl.mechanism=SCRAM-SHA-256\nsasl.jaas.config={SCRAM} "
        f'username="{broker.admin.user}" password="{broker.admin.password}";\n'
    )


TRUST = store("trust", "trust.pem", type="PEM")
STORES = {
    "PEM": TRUST + store("key", "both.pem", type="PEM"),
    "encrypted PEM": TRUST + store("key", "locked.pem", type="PEM") + f"ssl.key.password={KEY_PASSWORD}",
    "PKCS#12": store("trust", "trust.p12", type="PKCS12", password=PASSWORD)
    + store("key", "both.p12", type="pkcs12", password=PASSWORD),
    "one store without a type": store("trust", "both.p12", password=PASSWORD)
    + store("key", "both.p12", password=PASSWORD),
    "librdkafka's": "ssl.ca.location=trust.pem\n" + store("key", "both.p12", password=PASSWORD),
}


@pytest.mark.parametrize(
    "kind",
    [pytest.param(kind, marks=() if kind in ("PEM", "PKCS#12") else pytest.mark.nightly) for kind in STORES],
)
def test_cli_logs_in_with_a_client_certificate_from_every_java_keystore_type(rivven, kind):
    logs_in(rivven, STORES[kind])


def test_java_properties_file_may_contain_inline_pem(rivven, stores):
    def joined(name):
        return (stores / name).read_text().strip().replace("\n", " \\\n  ")

    key = joined("locked.pem").removeprefix(joined("chain.pem"))
    trusted = (stores / "trust.pem").read_text().replace("\n", "\\n")
    logs_in(
        rivven,
        f"ssl.keystore.type=PEM\nssl.keystore.key={key}\nssl.key.password={KEY_PASSWORD}\n"
        f"ssl.keystore.certificate.chain={joined('chain.pem')}\n"
        f"ssl.truststore.type=PEM\nssl.truststore.certificates={trusted}\n",
    )


@pytest.mark.parametrize("kind", ["JKS", "PKCS12", "old PKCS12"])
@pytest.mark.nightly_variants
def test_cli_reads_keystores_written_by_keytool(rivven, stores, tmp_path, kind):
    if shutil.which("keytool") is None:
        pytest.skip("keytool is not installed")
    trust, both = tmp_path / "trust.jks", tmp_path / "both.jks"
    key_password = KEY_PASSWORD if kind == "JKS" else PASSWORD
    keytool = ["keytool", "-J-XX:TieredStopAtLevel=1", "-J-XX:+UseSerialGC", "-noprompt"]
    keytool += ["-J-Dkeystore.pkcs12.legacy"] if kind.startswith("old") else []
    for arguments in (
        f"-importcert -file ca.pem -keystore {trust} -storetype {kind.split()[-1]} -storepass {PASSWORD}",
        f"-importkeystore -srckeystore both.p12 -srcstorepass {PASSWORD} -srcalias duke -destkeystore {both}"
        f" -deststoretype {kind.split()[-1]} -deststorepass {PASSWORD} -destkeypass {key_password}",
    ):
        subprocess.run([*keytool, *arguments.split()], cwd=stores, check=True, capture_output=True)
    lines = store("trust", trust, password=PASSWORD) + store("key", both, password=PASSWORD)
    logs_in(rivven, f"{lines}ssl.key.password={key_password}")
    assert (
        "ssl.truststore.password is missing or wrong"
        in rivven(lines.replace(PASSWORD, "x"), "topic", "list").stderr
    )


def test_cli_password_login_works_with_every_java_properties_syntax(rivven, broker):
    escaped = "".join(f"\\u{ord(character):04x}" for character in broker.admin.password)
    lines = (
        f"! Für den Betrieb\r{TRUST}sasl.mechanism SCRAM-SHA-256\r\nsasl.jaas.config : {SCRAM} \\\r"
        f'\tusername\\="{broker.admin.user}" \\\r\n password="{escaped}";\r'
        "ssl.endpoint.identification.algorithm=\nssl.protocol=TLSv1.3\nssl.enabled.protocols=TLSv1.3\n"
        "ssl.truststore.password\nsasl.login.refresh.window.factor=0.8\nclient.dns.lookup=use_all_dns_ips\n"
    )
    logs_in(rivven, lines, listener="sasl_ssl", encoding="latin-1")


def test_registry_accepts_a_certificate_or_jwt_login_from_a_java_properties_file(rivven, broker, issuer):
    assert rivven(STORES["PEM"], "schema", "list").returncode == 0
    login = {
        "servers": broker.connection().bootstrap,
        "tls": TLS(broker.connection().ca),
        "admin_url": broker.admin_url(),
    }
    admin = Admin(oidc=lambda: (issuer.token("ann"), time.time() + 60), **login)
    assert (admin.subjects(), "idp-ann" in str(admin.whoami())) == ([], True)


def test_cli_logs_in_with_oauth_client_credentials_from_a_java_properties_file(rivven, issuer):
    lines = (
        f"{TRUST}sasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url={issuer.url}/token\n"
        "sasl.login.callback.handler.class="
        "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler\n"
        "sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required "
        f'clientId="shop" clientSecret="secret" ssl.truststore.location="{issuer.pki.ca}";'
    )
    issuer.clients["shop"] = "secret"
    for command in ("topic", "schema"):  # a listener, and the Admin API
        done = rivven(lines, command, "list", listener="sasl_ssl")
        assert done.returncode == 0, done.stderr
    issuer.clients["shop"] = "another"
    assert rivven(lines, "schema", "list", listener="sasl_ssl").returncode == 11


@pytest.mark.parametrize("command", [["topic", "list"], ["auth", "token", "list"]])
def test_truststore_without_the_brokers_ca_fails_verification(rivven, broker, command):
    done = rivven(store("trust", "clients.crt") + password_login(broker), *command, listener="sasl_ssl")
    assert done.returncode == 11, done.stderr


@pytest.mark.parametrize(
    ("lines", "reason"),
    [
        (store("trust", "trust.p12"), "trust.p12: ssl.truststore.password is missing or wrong"),
        (store("key", "both.p12", password=KEY_PASSWORD), "ssl.keystore.password is missing or wrong"),
        (store("trust", "chain.pem"), "add the root authority's certificate"),
        (store("key", "locked.pem", type="PEM"), "ssl.key.password is missing or wrong"),
        (store("key", "trust.p12", password=PASSWORD), "holds no private key"),
    ],
)
def test_keystore_that_cannot_be_opened_is_named_in_the_error(rivven, lines, reason):
    done = rivven(lines, "topic", "list")
    assert (done.returncode, reason in done.stderr, "canary" in done.stderr) == (3, True, False), done.stderr


@pytest.mark.parametrize("command", [["topic", "list"], ["auth", "token", "list"]])
@pytest.mark.parametrize(
    ("lines", "connects"),
    [
        ("ssl.endpoint.identification.algorithm=\nssl.enabled.protocols=TLSv1.2,TLSv1.3", True),
        ("ssl.endpoint.identification.algorithm=\nssl.enabled.protocols=TLSv1.3", False),
        ("ssl.endpoint.identification.algorithm=HTTPS", False),
    ],
)
def test_java_properties_control_host_name_verification_and_the_tls_version(
    tmp_path, command, lines, connects
):
    authority = Authority()
    (tmp_path / "ca.pem").write_bytes(authority.pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.load_cert_chain(*authority.issue("other", dns=["other"], addresses=[]).write(tmp_path, "server"))

    def shakes_hands(server):
        with server.accept()[0] as plain:
            try:
                context.wrap_socket(plain, server_side=True).close()
            except OSError:
                return False
        return True

    file = tmp_path / "client.properties"
    file.write_text(f"security.protocol=SSL\nssl.truststore.location=ca.pem\n{lines}")
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor() as threads:
        server.settimeout(60)
        outcome = threads.submit(shakes_hands, server)
        address = f"127.0.0.1:{server.getsockname()[1]}"
        places = ["--bootstrap-server", address, "--admin-url", f"https://{address}"]
        execute([RIVVEN, "--command-config", file, *places, "--timeout", "1", *command], cwd=tmp_path)
        assert outcome.result() == connects


def test_profile_created_from_a_java_properties_file_keeps_its_keystores(
    rivven, broker, tmp_path, monkeypatch
):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    source = ["--from", tmp_path / "client.properties"]
    assert rivven(STORES["PKCS#12"], "profile", "create", "java", *source).returncode == 0
    assert "PRIVATE" not in (tmp_path / "rivven" / "profiles.yaml").read_text()
    for command in (["topic", "list"], ["auth", "token", "list"]):
        done = execute([RIVVEN, "--profile", "java", *command], cwd=tmp_path)
        assert done.returncode == 0, done.stderr
