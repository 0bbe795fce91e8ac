"""Runs the image's command with a recipe's variables, as a process on loopback instead of in a container.

That is quick enough for CI. `test_container_engine.py` runs the recipes under Docker, at night.

What an engine would provide is replaced. The image's paths are below a temporary directory. Every port is a
free one on 127.0.0.1. `resolve_only` plays the network: it leads a client from an advertised address to
that port, if the recipe makes it reachable from where the client runs.
"""

from __future__ import annotations

import ast
import asyncio
import json
import os
import re
import shlex
import signal
import socket
from dataclasses import dataclass
from pathlib import Path

import yaml

from rivven.config.container import container_profile
from tests.architecture.source import ROOT
from tests.shipped.command import RIVVEN, execute, spawn
from tests.shipped.ports import free_port
from tests.shipped.waiting import until

IMAGE = (ROOT / "Containerfile").read_text().partition(" AS runtime\n")[2]
PAGE = (ROOT / "docs/start/containers.md").read_text()
READY = '"event": "ready"'


def instruction(name: str) -> str:
    return " ".join(re.findall(rf"(?m)^{name} (.*)", IMAGE))


@dataclass
class Recipe:
    """What a recipe tells the engine about one container."""

    name: str
    variables: dict[str, str]
    published: dict[int, int]
    """The container's port by the host's."""


def _published(mappings: list[str]) -> dict[int, int]:
    parts = [mapping.split(":") for mapping in mappings]
    assert all(address == "127.0.0.1" for address, _, _ in parts)
    return {int(outside): int(inside) for _, outside, inside in parts}


def page_block(language: str, containing: str) -> str:
    [block] = [each for each in re.findall(rf"(?s)```{language}\n(.*?)```", PAGE) if containing in each]
    return block


def compose_recipes(file: str) -> list[Recipe]:
    services = yaml.safe_load((ROOT / "deploy" / file).read_text())["services"]
    return [Recipe(name, each["environment"], _published(each["ports"])) for name, each in services.items()]


def docker_run_recipe() -> Recipe:
    words = shlex.split(page_block("sh", "docker run").splitlines()[-1])
    assert words[-1].startswith("rivven:"), "the line keeps the image's command"

    def values(option: str) -> list[str]:
        return [words[at + 1] for at, word in enumerate(words) if word == option]

    variables = dict(pair.split("=") for pair in values("-e"))
    return Recipe(values("--name")[0], variables, _published(values("-p")))


def github_recipe() -> Recipe:
    [(name, service)] = yaml.safe_load(page_block("yaml", "runs-on"))["jobs"]["test"]["services"].items()
    return Recipe(name, service["env"], _published(service["ports"]))


def gitlab_recipe() -> Recipe:
    [service] = yaml.safe_load(page_block("yaml", "alias"))["test"]["services"]
    return Recipe(service["alias"], service["variables"], {})


def generic_container_recipe() -> Recipe:
    code = page_block("python", "DockerContainer")
    assert READY in code
    variables = dict(map(ast.literal_eval, re.findall(r"\.with_env(.*)", code)))
    [(inside, published)] = re.findall(r'\.ports\["(\d+)"\] = (.*)', code)
    address, outside = ast.literal_eval(published)
    return Recipe("rivven", variables, _published([f"{address}:{outside}:{inside}"]))


class Container:
    """One container. Those with the same `root` share their volumes."""

    def __init__(self, root: Path, recipe: Recipe) -> None:
        self.root, self.recipe = root, recipe
        self.volume = self.path(instruction("WORKDIR"))
        self.volume.mkdir(parents=True, exist_ok=True)
        self.log = root / f"{recipe.name}.log"
        self.process = None
        self.variables = dict(recipe.variables)
        for name, value in re.findall(r"(RIVVEN_\w+)=(\S+)", instruction("ENV")):
            self.variables[name] = str(self.path(value))
        self.clients = Path(self.variables["RIVVEN_DEV_CLIENTS"])
        self.health_file = Path(self.variables["RIVVEN_HEALTH_FILE"])
        self.health_file.parent.mkdir(parents=True, exist_ok=True)
        self.ports: dict[int, int] = {}
        """The real port of each that the broker would open to the container's network."""
        self.variables["RIVVEN_METRICS__BIND"] = "127.0.0.1:0"
        if "RIVVEN_DEV_HOST" in recipe.variables:
            self._bind_loopback()

    def path(self, inside: str) -> Path:
        own = self.recipe.name if inside.startswith("/dev/") else ""
        return self.root / own / inside.lstrip("/")

    def _bind_loopback(self) -> None:
        config = container_profile(self.recipe.variables).config
        binds = {f"LISTENERS__{number}": each.bind for number, each in enumerate(config.listeners)}
        binds["ADMIN"] = config.admin.bind
        if config.cluster is not None:
            binds["CLUSTER__LISTENER"] = config.cluster.listener.bind
        for key, bind in binds.items():
            port = free_port()
            self.variables[f"RIVVEN_{key}__BIND"] = f"127.0.0.1:{port}"
            if bind.startswith("0.0.0.0:"):
                self.ports[int(bind.rpartition(":")[2])] = port

    def command(self) -> list[str]:
        assert json.loads(instruction("ENTRYPOINT")) == [RIVVEN.name]
        words = json.loads(instruction("CMD"))
        return [str(RIVVEN), *(str(self.path(word)) if word.startswith("/") else word for word in words)]

    def _environment(self) -> dict[str, str]:
        return {**os.environ, "XDG_CONFIG_HOME": str(self.volume), **self.variables}

    def spawn(self) -> None:
        self.health_file.unlink(missing_ok=True)
        with self.log.open("w") as log:
            self.process = spawn(self.command(), log, cwd=self.volume, env=self._environment())

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            assert self.process.poll() is None, self.log.read_text()
            return READY in self.log.read_text()

        until(is_ready, 120, self.log.read_text)

    def stop(self) -> None:
        if self.process is not None and self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
            try:
                self.process.wait(90)
            finally:
                self.process.kill()

    def __enter__(self) -> Container:
        self.spawn()
        try:
            self.wait_until_ready()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def run_to_its_end(self):
        return execute(self.command(), cwd=self.volume, env=self._environment())

    def exec(self, *arguments: str):
        return execute([str(RIVVEN), *arguments], cwd=self.volume, env=self._environment())

    def health(self):
        program, *arguments = json.loads(instruction("HEALTHCHECK").partition(" CMD ")[2])
        assert program == RIVVEN.name
        return self.exec(*arguments, "--pid", str(self.process.pid))


def on_the_host(*containers: Container) -> dict[tuple[str, int], int]:
    """The real ports by the addresses that the host reaches."""
    return {
        ("127.0.0.1", outside): each.ports[inside]
        for each in containers
        for outside, inside in each.recipe.published.items()
    }


def on_the_network(*containers: Container) -> dict[tuple[str, int], int]:
    """The real ports by the addresses that another container reaches."""
    return {(each.recipe.name, inside): real for each in containers for inside, real in each.ports.items()}


def resolve_only(monkeypatch, reachable: dict[tuple[str, int], int]) -> None:
    """Lets the Python clients of this process reach these addresses and no others."""

    def getaddrinfo(host, port, *_, **__):
        if (host, port) not in reachable:
            raise socket.gaierror(socket.EAI_NONAME, f"{host}:{port} cannot be reached from here")
        address = ("127.0.0.1", reachable[host, port])
        return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", address)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    # asyncio does not ask for an address that needs no resolving, such as the host's.
    is_resolved = asyncio.base_events._ipaddr_info
    monkeypatch.setattr(
        "asyncio.base_events._ipaddr_info",
        lambda host, port, *rest: is_resolved(host, port, *rest) if port in reachable.values() else None,
    )
