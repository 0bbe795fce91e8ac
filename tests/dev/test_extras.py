"""Every extra of both pyproject.toml, when it is missing, prints the line that installs it."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import sys
import tomllib
from importlib.metadata import packages_distributions

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from rivven.core.schema_registry_install_check import has_registry_extra
from rivven_client.taskiq import SERIES
from rivven_shared import extras
from tests.architecture.source import ROOT
from tests.cluster.machines import until


def extras_of(folder):
    declared = tomllib.loads((folder / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    return {extra: [Requirement(line) for line in lines] for extra, lines in declared.items()}


EXTRAS = {"broker": extras_of(ROOT), "client": extras_of(ROOT / "client")}
LISTENER = {"name": "main", "bind": "127.0.0.1:0", "protocol": "plaintext"}
BROKER = {"data_dir": "data", "insecure": True, "listeners": [LISTENER]}
NOWHERE = "https://127.0.0.1:1"
DATABASE = {"host": "127.0.0.1", "database": "shop", "user": "cdc", "tables": ["public.orders"]}
GOOGLE_KEY = "projects/p/locations/l/keyRings/r/cryptoKeys/k"


def command(*words, file=None):
    return f"Path('given.yaml').write_text({json.dumps(file)!r}); run({list(words)})"


def config_check(**keys):
    return command("config", "check", "given.yaml", file=BROKER | keys)


def key_source(name, **section):
    return config_check(storage={"encryption": {"enabled": True, "key_source": name, name: section}})


def runner(**keys):
    return f"Path('given.yaml').write_text({json.dumps(keys)!r}); load_connect(Path('given.yaml'))"


# What a user does that needs the extra.
USES = {
    "broker": {
        "aws": [key_source("kms", key_id="alias/k"), config_check(storage={"remote": {"bucket": "logs"}})],
        "cedar": [
            config_check(authorization={"authorizers": ["cedar"], "cedar": {"policy_dir": "."}}),
            command("policy", "check", "."),
        ],
        "gcp": [key_source("kms", provider="gcp", key_id=GOOGLE_KEY)],
        "ldap": [config_check(auth={"password_provider": {"name": "ldap"}})],
        "oidc": [
            config_check(
                listeners=[LISTENER | {"protocol": "sasl_ssl", "sasl": ["OAUTHBEARER"]}],
                server={"tls": {"cert_path": "tls.crt", "key_path": "tls.key"}},
                auth={"oidc": {"issuers": [{"issuer": NOWHERE, "audiences": ["rivven"]}]}},
            ),
            "from rivven.features.tenants.issuers import check_issuer; check_issuer(None, (), False)",
        ],
        "pkcs11": [key_source("pkcs11", module="/none.so", token="t", pin="env:HOME")],
        "postgres": [runner(sources={"shop": {"connector": "postgres-cdc", "config": DATABASE}})],
        "query": [command("query", "SELECT 1")],
        "registry": [
            f"from rivven.schemas.schema import format_of; format_of({kind!r})"
            for kind in ("AVRO", "JSON", "PROTOBUF")
        ],
        "tracing": [config_check(**{key: {"endpoint": NOWHERE}}) for key in ("tracing", "client_metrics")],
        "uvloop": ["from rivven.app.event_loop import *; loop_factory({VARIABLE: 'uvloop'})"],
        "vault": [key_source("vault", address=NOWHERE, auth={"method": "token", "token": "env:HOME"})],
        "wasm": [runner(transforms={"cluster_id": "c", "cluster_key": "cluster.pub"})],
    },
    "client": {
        "avro": ["rivven_client.Avro('\"int\"')"],
        "aws": ["import rivven_keys.kms"],
        "django": ["import rivven_client.django"],
        "gcp": ["import rivven_keys.gcp_kms"],
        "json-schema": ["rivven_client.JsonSchema({})"],
        "passphrases": [
            "from rivven_keys.keyring_file import KeyringFile, PrivateFiles\n"
            "KeyringFile(PrivateFiles(), str(Path.cwd() / 'keys/ring'), lambda: 'a long passphrase').create()"
        ],
        "pkcs11": ["import rivven_keys.pkcs11"],
        "protobuf": ["rivven_client.Protobuf(object)"],
        "query": ["rivven_client.Query('SELECT 1')"],
        "taskiq": ["import rivven_client.taskiq"],
        "tracing": ["from rivven_client.tracing import ClientTracing; ClientTracing()"],
        "vault": ["import rivven_keys.vault"],
    },
}

TRY_EACH = """
import contextlib, io, json
from pathlib import Path
import rivven_client
from rivven_cli.main import run
from rivven_connect.config import load_connect

said = {}
for use in json.load(sys.stdin):
    with contextlib.redirect_stdout(io.StringIO()) as out, contextlib.redirect_stderr(out):
        try:
            exec(use)
        except Exception as error:
            print(error, getattr(error, "hint", ""))
    said[use] = out.getvalue()
print(json.dumps(said))
"""


def without_extras(project, program):
    """The command that runs `program` in a Python that can import no package of any extra."""
    names = {canonicalize_name(wanted.name) for extra in EXTRAS[project].values() for wanted in extra}
    modules = [
        module
        for module, owners in packages_distributions().items()
        if names & set(map(canonicalize_name, owners))
    ]
    return [sys.executable, "-c", f"import sys; sys.modules.update(dict.fromkeys({modules}))\n{program}"]


@pytest.mark.parametrize("project", EXTRAS)
def test_extra_named_all_includes_every_other_extra_that_needs_no_compiler(project):
    others = dict(EXTRAS[project])
    everything = {(each.name, each.specifier) for each in others.pop("all")}
    with_wheels = [wanted for extra, wanted in others.items() if extra != "ldap"]
    assert everything == {(each.name, each.specifier) for wanted in with_wheels for each in wanted}
    assert set(USES[project]) == set(others)


@pytest.mark.slow
@pytest.mark.parametrize("project", EXTRAS)
def test_a_missing_extra_prints_the_line_that_installs_it(project, tmp_path):
    (tmp_path / "all.cedar").write_text('@id("all") permit (principal, action, resource);')
    uses = json.dumps([use for some in USES[project].values() for use in some])
    said = json.loads(
        subprocess.check_output(without_extras(project, TRY_EACH), input=uses, text=True, cwd=tmp_path)
    )
    silent = {}
    for extra, some in USES[project].items():
        packages = [each.name for each in EXTRAS[project][extra]]
        if extra == "taskiq":  # The adapter refuses every other series.
            packages = [f"taskiq=={SERIES}*"]
        line = shlex.join([sys.executable, "-m", "pip", "install", *packages])
        silent |= {
            use: said[use] for use in some if not re.search(rf"{re.escape(line)}(?![ \w-]*\w)", said[use])
        }
    assert not silent


@pytest.mark.parametrize(
    ("installer", "program"), [("uv", "uv pip install --python"), ("pip", "pip3 --python")]
)
def test_install_hint_does_not_use_pip_when_the_environment_lacks_it(
    monkeypatch, tmp_path, installer, program
):
    monkeypatch.setitem(sys.modules, "pip", None)
    (tmp_path / "msgspec-1.dist-info").mkdir()
    (tmp_path / "msgspec-1.dist-info/INSTALLER").write_text(installer)
    monkeypatch.setattr(sys, "path", [str(tmp_path)])
    assert extras.how_to_install("vault").startswith(f"{program} {shlex.quote(sys.executable)} ")


@pytest.mark.parametrize(
    ("system", "machine", "python", "has_wheel"),
    [
        ("linux", "x86_64", "3.15", True),
        ("linux", "aarch64", "3.14", True),
        ("darwin", "arm64", "3.14", True),
        ("linux", "s390x", "3.14", False),
        ("freebsd14", "x86_64", "3.14", False),
        ("linux", "x86_64", "3.99", False),
    ],
)
def test_uvloop_is_required_only_on_platforms_that_have_its_wheel(system, machine, python, has_wheel):
    needed = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    platform = {"sys_platform": system, "platform_machine": machine, "python_version": python}
    for wanted in (map(Requirement, needed), EXTRAS["broker"]["all"]):
        [uvloop] = [each for each in wanted if each.name == "uvloop"]
        assert uvloop.marker.evaluate(platform) == has_wheel


@pytest.mark.parametrize(
    ("lock", "wanted"),
    [("run", ["cedar", "oidc", "registry", "vault"]), ("all", ["all"]), ("dev", ["all"]), ("ldap", ["ldap"])],
)
def test_lock_files_contain_the_packages_of_their_extras(lock, wanted):
    locked = set(re.findall(r"(?m)^(\S+)==", (ROOT / f"requirements/{lock}.lock").read_text()))
    assert {canonicalize_name(each.name) for extra in wanted for each in EXTRAS["broker"][extra]} <= locked


@pytest.mark.slow
def test_broker_without_the_registry_extra_announces_no_registry(tmp_path):
    free = {"bind": "127.0.0.1:0"}
    listeners = [LISTENER | {"protocol": "sasl_ssl"}]
    config = {"listeners": listeners, "admin": free, "metrics": free, "schema_registry": free}
    (tmp_path / "rivven.yaml").write_text(json.dumps(config))
    start = without_extras("broker", "from rivven_cli.entry import main; main()")
    start += ["server", "--dev", "--config", "rivven.yaml", "--ready-file", "ready.json"]
    with subprocess.Popen(
        start, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as broker:
        try:
            until(lambda: (tmp_path / "ready.json").exists() or broker.poll() is not None)
        finally:
            broker.terminate()
        out, log = broker.communicate()
    line = extras.how_to_install("registry")
    assert "Console: https://" in out, log
    assert "/registry" not in out and line in out
    assert "schema_registry.bind" in log and line in log
    assert "schema_registry" not in json.loads((tmp_path / "ready.json").read_text())
    assert has_registry_extra()


def test_missing_extra_in_the_slim_container_image_advises_the_full_image_instead_of_pip(
    tmp_path, monkeypatch
):
    with pytest.raises(extras.MissingExtra, match="install the extra `query`"), extras.importing("query"):
        raise ImportError
    [marker] = re.findall(r"touch (\S+)", (ROOT / "Containerfile").read_text())
    (tmp_path / marker).touch()
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(extras.MissingExtra, match="without `-slim` in its tag"), extras.importing("query"):
        raise ImportError
