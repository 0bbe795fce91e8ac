"""What the pages about security tell operators to write and to type: the product takes it as it stands."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import click
import pytest
import yaml

from rivven_cli.main import cli
from tests.shipped.broker import RIVVEN
from tests.shipped.command import execute
from tests.shipped.pki import make_pki

pytestmark = pytest.mark.nightly

DOCS = Path(__file__).parents[2] / "docs"
TYPED_ELSEWHERE = ("tls", "encrypt", "key-providers", "ldap", "payloads", "plugins")
"""How the names of the pages begin whose blocks have tests of their own."""
SECURE = [f"secure/{page.name}" for page in sorted((DOCS / "secure").glob("*.md"))]
PAGES = [name for name in SECURE if not name.removeprefix("secure/").startswith(TYPED_ELSEWHERE)]
PAGES += [f"reference/{name}.md" for name in ("authorization", "audit", "erasure", "quotas")]
PAGE = "\n".join((DOCS / name).read_text() for name in PAGES)
SECTIONS = {"listeners", "auth", "authorization", "audit", "limits", "security", "validation"}
SECTIONS |= {"data_governance", "tenants"}
"""Keys by which a block is known to be a part of the configuration file."""


def fenced(language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)


def indented(first: str) -> str:
    """The indented block whose first line is `first`, without its indentation."""
    found = re.search(rf"^    {first}\n(?:    .*\n|\n)+", PAGE, re.MULTILINE)
    assert found, first
    return re.sub(r"^    ", "", found[0], flags=re.MULTILINE)


NONE = {
    "users.yaml": b"users: {}",
    "rescue.yaml": b"users: {}",
    "issuers.yaml": b"issuers: []",
    "acls.json": b"[]",
}

# The pages' indented blocks are pasted below the sample's `authorization:`.
YAML_BLOCKS = [f"authorization:\n{text}" if text.startswith(" ") else text for text in fenced("yaml")]
CONFIGURATIONS = [text for text in YAML_BLOCKS if set(yaml.safe_load(text)) <= SECTIONS]


def rivven(*arguments: object, code: int = 0) -> str:
    command = [str(RIVVEN), *map(str, arguments)]
    done = execute(command)
    assert done.returncode == code, f"{command}: {done.returncode} {done.stdout}{done.stderr}"
    return done.stdout + done.stderr


def test_every_yaml_block_of_the_security_pages_is_used_by_a_test() -> None:
    others = [text for text in YAML_BLOCKS if text not in CONFIGURATIONS]
    # test_key_provider_runbooks.py uses the first, and test_guides.py applies the two files of rules.
    first_keys = [next(iter(yaml.safe_load(text))) for text in others]
    assert first_keys == ["storage", "rules", "rules", "tests", "users"]
    assert len(CONFIGURATIONS) >= 5


@pytest.mark.parametrize("text", CONFIGURATIONS, ids=lambda text: text.split(":")[0])
def test_config_blocks_of_the_security_pages_pass_config_check(text: str, tmp_path: Path) -> None:
    """Certificates and passwords lie where the block says, below a directory of the test's own."""
    pki = make_pki(tmp_path / "pki")
    for path in re.findall(r"/etc/rivven/[\w./-]+", text):
        place = tmp_path / path.removeprefix("/")
        place.parent.mkdir(parents=True, exist_ok=True)
        if "polic" in path or path.endswith("candidate"):
            place.mkdir(exist_ok=True)
            (place / "none.cedar").write_text("// none")
        else:
            source = {".key": pki.key, ".crt": pki.certificate, ".pem": pki.ca}.get(place.suffix)
            place.write_bytes(source.read_bytes() if source else NONE.get(place.name, b"# nothing\n"))
            place.chmod(0o600)
    written = yaml.safe_load(text.replace("/etc/rivven", f"{tmp_path}/etc/rivven"))
    base = {
        "data_dir": str(tmp_path / "data"),
        "listeners": [{"name": "main", "bind": "127.0.0.1:9092", "protocol": "sasl_ssl"}],
        "server": {"tls": {"cert_path": str(pki.certificate), "key_path": str(pki.key)}},
    }
    file = tmp_path / "rivven.yaml"
    file.write_text(yaml.safe_dump(base | written))
    rivven("config", "check", file)


def test_users_file_example_of_the_security_pages_parses(tmp_path: Path) -> None:
    """With real hashes in place of the shortened ones."""
    password = tmp_path / "password"
    password.write_text("Wonder-land 42!\n")
    typed = ["auth", "hash-password", "--password-file", password, "--iterations", "4096"]
    scram = rivven(*typed).strip()
    sha512 = rivven(*typed, "--mechanism", "scram-sha-512").strip()
    argon = rivven("auth", "hash-password", "--password-file", password, "--argon2id").strip()
    [text] = [text for text in YAML_BLOCKS if text not in CONFIGURATIONS and "users:" in text]
    for short, real in (
        ("$scram-sha-256$600000$...", scram),
        ("$scram-sha-512$600000$...", sha512),
        ("$argon2id$v=19$m=65536,t=3,p=1$...", argon),
    ):
        assert short in text
        text = text.replace(short, real)
    users = tmp_path / "users.yaml"
    users.write_text(text)
    users.chmod(0o600)

    from rivven.identity.user_files import parse_users

    assert {user.name for user in parse_users(text.encode(), str(users)).values()} == {"orders-app", "batch"}


def test_documented_roles_and_cedar_policies_pass_their_authz_tests(tmp_path: Path) -> None:
    roles, policies = tmp_path / "roles.yaml", tmp_path / "policies"
    roles.write_text(indented("roles:"))
    policies.mkdir()
    [cedar] = fenced("cedar")
    (policies / "orders.cedar").write_text(cedar)
    rivven("policy", "check", policies, "--rbac", roles)
    tests = tmp_path / "tests.yaml"
    [text] = [text for text in fenced("yaml") if text.startswith("tests:")]
    by_role = {
        "name": "shipping reads orders",
        "principal": "user:shipper",
        "action": "consume",
        "resource": "topic:orders-eu",
        "expected": "allow",
    }
    tests.write_text(yaml.safe_dump({"tests": [*yaml.safe_load(text)["tests"], by_role]}))
    assert "shipping reads orders" in rivven("authz", "test", tests, "--policies", policies, "--rbac", roles)
    refused = rivven("authz", "test", tests, "--policies", policies, code=1)
    assert "2 passed, 1 failed" in refused, "the control: it is the role that allows it"


def lines() -> list[tuple[str, str]]:
    """Every line that begins with `rivven` in a block or between backquotes, of the pages that show some."""
    found = []
    for name in (
        *PAGES,
        *(
            f"reference/{name}.md"
            for name in ("cli", "commands", "admin-api", "authentication", "encryption")
        ),
        "use/dead-letters.md",
        "use/work-queue.md",
        "reference/dead-letters.md",
        "reference/work-queue.md",
    ):
        text = (DOCS / name).read_text()
        for line in re.findall(r"^(?:    |\$ )?(rivven [a-z].*)$", text.replace("\\\n", ""), re.MULTILINE):
            found.append((name, line))
        for line in re.findall(r"`(rivven [a-z][^`|]*)`", text.replace("\n", " ")):
            found.append((name, line))
    return found


def command_of(words: list[str]) -> tuple[click.Command, list[str]]:
    """The command the words begin with, and the words after it. An unknown command is a `UsageError`."""
    command: click.Command = cli
    while words and isinstance(command, click.Group) and not words[0].startswith("-"):
        # Unlike `get_command`, this knows that `erase TOPIC` is short for `erase records TOPIC`.
        _, found, words = command.resolve_command(click.Context(command), words)
        assert found is not None
        command = found
    return command, words


def test_security_pages_use_only_existing_commands_and_options() -> None:
    seen = lines()
    assert len(seen) > 60
    for page, line in seen:
        command, rest = command_of(shlex.split(line.replace("...", ""), comments=True)[1:])
        known = {
            option for parameter in command.params for option in (*parameter.opts, *parameter.secondary_opts)
        }
        used = {word.split("=")[0] for word in rest if word.startswith("--")}
        assert used <= known | {"--help"}, f"{page}: {line}"
