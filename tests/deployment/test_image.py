"""The Containerfile, built by buildah on a Debian base that mmdebstrap makes, and started as a pod."""

from __future__ import annotations

import json
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import yaml

from tests.architecture.source import ROOT
from tests.deployment.images import ON_THE_BASE, SHIPPED_DEBIAN, buildah_with_base, own_rust, prebuilt_wheels
from tests.deployment.pods import openshift_ids, stop
from tests.deployment.programs import run
from tests.deployment.sites import WITHOUT_SAFEGUARDS, Site
from tests.shipped.delayed_link import delayed_link
from tests.shipped.issuer import ScriptedIssuer
from tests.shipped.openbao import OpenBao, openbao_program
from tests.shipped.pki import make_pki
from tests.shipped.slapd import SERVICE, Slapd, account

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.no_fork, pytest.mark.timeout(1800)]

POLICY = '@id("alice") permit (principal == User::"idp-alice", action == Action::"Write", resource is Topic);'
# Produces one record with the JWT on standard input, and prints the error's name or "stored".
PRODUCE = """
import sys, time
from confluent_kafka import Producer

token = input()
producer = Producer({
    "bootstrap.servers": sys.argv[1], "security.protocol": "SASL_SSL", "sasl.mechanism": "OAUTHBEARER",
    "ssl.ca.location": "/etc/rivven-tls/ca.crt", "oauth_cb": lambda _: (token, time.time() + 300),
})
producer.produce("orders", b"sealed by Vault", on_delivery=lambda e, _: print(e.name() if e else "stored"))
producer.flush(90)
"""
# Logs in with the name and password on standard input, and prints "accepted" or "refused".
LOG_IN = """
import sys
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import AdminClient

errors = []
client = AdminClient({
    "bootstrap.servers": sys.argv[1], "security.protocol": "SASL_SSL", "sasl.mechanism": "PLAIN",
    "ssl.ca.location": "/etc/rivven-tls/ca.crt", "sasl.username": input(), "sasl.password": input(),
    "error_cb": errors.append,
})
for _ in range(30):
    try:
        client.list_topics(timeout=2)
        print("accepted")
        break
    except KafkaException:
        client.poll(0)
        if any(error.code() == KafkaError._AUTHENTICATION for error in errors):
            print("refused")
            break
"""
# The modules that import the libraries of the other extras.
OPTIONAL = (
    "uvloop, avro, fastavro, grpc_tools, jsonschema_rs, rivven.telemetry.spans, rivven_connect.wasm_guest, "
    "rivven_connect.postgres.source, rivven_keys.gcp_kms, rivven_keys.kms, rivven_keys.pkcs11, "
    "rivven.ldap.provider"
)


@pytest.fixture
def buildah(tmp_path_factory, release):
    with buildah_with_base(tmp_path_factory.mktemp("buildah"), release) as buildah:
        yield buildah


@pytest.mark.parametrize(
    ("release", "engine"),
    [
        pytest.param(SHIPPED_DEBIAN, "prebuilt", id="prebuilt"),  # A release, and CI's stage `image`.
        pytest.param(SHIPPED_DEBIAN, "compiled", id="compiled"),
        pytest.param("bookworm", "prebuilt", id="debian-12"),  # The Containerfile knows its packages too.
    ],
)
def test_container_image_bootstraps_a_cluster_on_a_read_only_root_as_any_user(buildah, tmp_path, engine):
    options = list(ON_THE_BASE)
    if engine == "prebuilt":
        options += prebuilt_wheels(tmp_path)
    else:
        options.append(own_rust(buildah))
    image, root = built(buildah, "full", *options)
    assert image["User"] == "1000:1000" and not (root / "usr/bin/gcc").exists()
    home = (root / "var/lib/rivven").stat()
    assert (home.st_uid, home.st_gid, home.st_mode & 0o777) == (1000, 0, 0o775)
    [origin] = root.glob("opt/rivven/lib/*/site-packages/rivven_broker-*/direct_url.json")
    assert ("manylinux" in origin.read_text()) == (engine == "prebuilt")
    assert (origin.parents[1] / "rivven_cli/config/production.yaml").is_file()
    slim, slim_root = built(buildah, "slim", "--target=slim", *options)
    assert size(slim_root / "opt") < 0.7 * size(root / "opt")
    check_cluster(tmp_path, image, slim)
    check_cedar_vault_and_oidc(tmp_path / "single", slim)
    check_ldap(tmp_path / "ldap", image)


def built(buildah, name, *options):
    """The image as a pod takes it, and its root."""
    buildah("build", *options, "--layers", f"--tag=localhost/{name}", ROOT)
    image = json.loads(buildah("inspect", "--type=image", f"localhost/{name}"))["OCIv1"]["config"]
    root = Path(buildah("mount", buildah("from", "--pull-never", f"localhost/{name}").strip()).strip())
    image["Files"] = {f"/{top}": root / top for top in ("usr", "bin", "lib", "lib64", "opt")}
    return image, root


def size(folder):
    return sum(path.lstat().st_size for path in folder.rglob("*"))


def check_cluster(directory, image, slim):
    """A random user founds it with the full image. The user 1000 takes over its volumes with the slim one."""
    compiled = "from rivven.rules.engine import COMPILED; assert COMPILED"
    imports = ["python", "-c", f"import rivven.records.native, {OPTIONAL}; {compiled}"]
    query = ["rivven", "query", "select count(*) as n from orders", "-o", "csv"]
    with Site(directory, image=image, overlay=WITHOUT_SAFEGUARDS) as site:
        site.apply()
        pod = site.pods["rivven-1"]
        assert image["Cmd"] == pod.container["args"]
        pod.spec["securityContext"] |= openshift_ids()
        site.roll_out()
        site.logged_in(pod.name).execute("rivven topic create orders")
        pod.execute("rivven produce orders one")
        assert run(*pod.inside(query), timeout=100).split()[-1] == "1"
        run(*pod.inside(imports), timeout=100)
        stop(*site.pods.values())

        site.image = slim
        site.apply()
        assert pod.spec["securityContext"]["runAsUser"] == 1000
        site.roll_out()
        site.logged_in(pod.name).execute("rivven --timeout 60 produce orders two")
        assert pod.execute("rivven consume orders --from-beginning --count 2") == "one\ntwo\n"
        run(*pod.inside(imports), timeout=100)
        with pytest.raises(AssertionError, match="the slim image lacks the extra `query`: use the image"):
            run(*pod.inside(query), timeout=100)
        stop(pod)


def check_cedar_vault_and_oidc(directory, image):
    """A JWT logs in, only a Cedar policy lets it write, and the record is sealed with a key in OpenBao."""
    directory.mkdir()
    program, reason = openbao_program()
    with (
        OpenBao(program or pytest.skip(reason), directory) as vault,
        ScriptedIssuer(make_pki(directory / "idp")) as issuer,
        Site(directory, "base", image, WITHOUT_SAFEGUARDS) as site,
    ):
        site.apply()
        [files] = [data for data in site.data.values() if "rivven.yaml" in data]
        config = yaml.safe_load(files["rivven.yaml"])
        config["listeners"][0]["sasl"] = ["SCRAM-SHA-512", "OAUTHBEARER"]
        config["auth"]["oidc"] = {"issuers": [issuer.settings(prefix="idp-", ca_path="/etc/rivven/idp.crt")]}
        config["authorization"] |= {"authorizers": ["cedar"], "cedar": {"policy_dir": "/etc/rivven"}}
        login = {"method": "token", "token": "file:/etc/rivven-users/vault-token"}
        section = {"address": vault.url, "key": "rivven", "auth": login}
        config["storage"] = {"encryption": {"enabled": True, "key_source": "vault", "vault": section}}
        files |= {"rivven.yaml": yaml.safe_dump(config), "idp.crt": issuer.pki.ca.read_text()}
        files["orders.cedar"] = POLICY
        site.data["rivven-users"]["vault-token"] = vault.token()
        site.pods["rivven-0"].spec["securityContext"] |= openshift_ids()
        site.roll_out()
        pod = site.logged_in("rivven-0")
        pod.execute("rivven topic create orders")
        produce = pod.inside(["python", "-c", PRODUCE, pod.localised("rivven:9092")])
        assert run(*produce, input=issuer.token("alice")) == "stored\n"
        assert run(*produce, input=issuer.token("bob")) == "TOPIC_AUTHORIZATION_FAILED\n"
        assert pod.execute("rivven consume orders --from-beginning --exit-at-end") == "sealed by Vault\n"
        assert "rivven:v1" in pod.execute("rivven keys list")
        stop(pod)
    stored = [file.read_bytes() for file in pod.volume.rglob("*") if file.is_file()]
    assert stored and not any(b"sealed by Vault" in content for content in stored)


def check_ldap(directory, image):
    """The image's libldap logs users in by LDAPS, and then by StartTLS. Loopback alone would hide faults."""
    directory.mkdir()
    with delayed_link() as link, ExitStack() as running:
        with link.far_away():
            slapd = running.enter_context(Slapd(directory / "slapd"))
        ldaps, starttls = urlsplit(slapd.ldaps).port, urlsplit(slapd.starttls).port
        link.leads_to(ldaps, starttls)
        site = running.enter_context(Site(directory, "base", image, WITHOUT_SAFEGUARDS))
        site.apply()
        [files] = [data for data in site.data.values() if "rivven.yaml" in data]
        config = yaml.safe_load(files["rivven.yaml"])
        config["listeners"][0]["sasl"] = ["SCRAM-SHA-512", "PLAIN"]
        settings = slapd.settings(
            urls=[slapd.ldaps, slapd.starttls],
            ca_path="/etc/rivven/ldap.crt",
            bind_password="file:/etc/rivven-users/ldap-password",
            server_timeout_secs=3,
        )
        config["auth"]["password_provider"] = {"name": "ldap", "settings": settings, "timeout_secs": 60}
        files |= {"rivven.yaml": yaml.safe_dump(config), "ldap.crt": slapd.pki.ca.read_text()}
        site.data["rivven-users"]["ldap-password"] = SERVICE.password
        site.roll_out()
        pod = site.pods["rivven-0"]

        def log_in(name, password):
            command = pod.inside(["python", "-c", LOG_IN, pod.localised("rivven:9092")])
            return run(*command, input=f"{name}\n{password}\n").strip()

        assert log_in("ann", account("ann").password) == "accepted"
        assert log_in("ann", "another password") == "refused"
        link.black_holes.add(ldaps)
        assert log_in("bob", account("bob").password) == "accepted"
        assert link.attempts[ldaps] and link.attempts[starttls]
        stop(pod)
