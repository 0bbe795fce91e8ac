"""Keeps the suite, and every process that it starts, away from what belongs to the person who runs it.

Rivven and its libraries find a person's things in three ways, and each is closed here:

- Variables name profiles, brokers and cloud credentials. Only those of a list are kept.
- The home directory holds the same in files. Tests get an empty one.
- The working directory holds `data`, with the login of the broker of `make run`. Tests get an empty one.

Package managers keep their settings and caches, or they could not reach a mirror and would download again.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, chdir, contextmanager
from fnmatch import fnmatchcase
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

_OF_THE_MACHINE = """
    PATH LANG LANGUAGE LC_* TZ TERM TMPDIR USER LOGNAME SHELL CI LD_LIBRARY_PATH DYLD_* SDKROOT
    SSL_CERT_* REQUESTS_CA_BUNDLE CURL_CA_BUNDLE NODE_EXTRA_CA_CERTS GIT_SSL_CAINFO
    http_proxy https_proxy no_proxy HTTP_PROXY HTTPS_PROXY NO_PROXY
"""
_OF_BUILD_TOOLS = """
    CC CFLAGS CPPFLAGS LDFLAGS PIP_* UV_* PYENV_* ASDF_* MISE_* CARGO_* RUSTUP_* JAVA_HOME MAVEN_*
    npm_config_* NPM_CONFIG_*
    GOROOT GOPATH GOENV GOFLAGS GOCACHE GOMODCACHE GOPROXY GOSUMDB GONOSUMDB GOTOOLCHAIN
    MAMBA_* CONDA_* CONDARC MAMBARC XDG_CACHE_HOME
"""
_OF_THE_SUITE = """
    PYTEST_* COVERAGE_* PYTHONPATH WRITE_GOLDEN RIVVEN_ENGINE_WHEELS RIVVEN_EVENT_LOOP RIVVEN_FUZZ_SECONDS
    RIVVEN_PURE_PYTHON RIVVEN_REAUTH_SECONDS RIVVEN_REQUIRE_INTEROP RIVVEN_SERVER__TLS_ENGINE
"""
_KEPT = (_OF_THE_MACHINE + _OF_BUILD_TOOLS + _OF_THE_SUITE).split()
"""Python's other variables are left out too. Without bytecode every command would compile what it imports,
unbuffered output would hide a missing flush, and brokers shall not share the hash seed of `make test`."""

_LOOPBACK = "localhost,127.0.0.1,::1"


def isolated_variables(own: Mapping[str, str], home: Path) -> dict[str, str]:
    """The environment of tests, made from the person's `own`."""
    kept = {name: value for name, value in own.items() if any(fnmatchcase(name, each) for each in _KEPT)}
    found = _places_of_build_tools(own) | kept | _always_set(home)
    if any(name.lower() in ("http_proxy", "https_proxy") for name in kept):
        # The proxy is for downloads. It must not get the requests that tests send to their own servers.
        direct = own.get("no_proxy") or own.get("NO_PROXY")
        found["no_proxy"] = found["NO_PROXY"] = f"{direct},{_LOOPBACK}" if direct else _LOOPBACK
    return found


def _always_set(home: Path) -> dict[str, str]:
    """What a process needs even if its test gives it no other variable.

    Without HOME it would look up the real one. The clouds' SDKs would ask for the machine's credentials.
    """
    return {"HOME": str(home), "AWS_EC2_METADATA_DISABLED": "true", "NO_GCE_CHECK": "true"}


def _places_of_build_tools(own: Mapping[str, str]) -> dict[str, str]:
    """Names what these tools would have found in the real home. Maven finds it without HOME."""
    home = Path(own.get("HOME") or Path.home())
    config = Path(own.get("XDG_CONFIG_HOME") or home / ".config")
    created_at_first_use = {
        "XDG_CACHE_HOME": home / ".cache",
        "CARGO_HOME": home / ".cargo",
        "GOPATH": home / "go",
        "MAMBA_ROOT_PREFIX": home / ".local/share/mamba",
        "npm_config_cache": home / ".npm",
    }
    optional = [
        ("RUSTUP_HOME", home / ".rustup"),
        ("PYENV_ROOT", home / ".pyenv"),
        ("GOENV", config / "go/env"),
        ("npm_config_userconfig", home / ".npmrc"),
        ("PIP_CONFIG_FILE", home / ".pip/pip.conf"),
        ("PIP_CONFIG_FILE", config / "pip/pip.conf"),
        ("CONDARC", home / ".condarc"),
        ("MAMBARC", home / ".mambarc"),
    ]
    places = created_at_first_use | {name: path for name, path in optional if os.path.exists(path)}
    return {name: str(path) for name, path in places.items()}


def completed(env: Mapping[str, str]) -> dict[str, str]:
    """The variables that a test has chosen for a process, with those that no process may lack."""
    return _always_set(Path.home()) | dict(env)


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> None:
    """Isolation begins before the first fixture, and lasts until the process ends.

    Collection comes earlier, because it needs the working directory. So a module of tests may read the
    variables that steer it at its import, and must not copy the environment then.
    """
    if not session.config.pluginmanager.has_plugin("dsession"):  # The controller of xdist runs no test.
        stack = ExitStack()
        stack.enter_context(isolated())
        session.config.add_cleanup(stack.close)


@contextmanager
def isolated() -> Iterator[None]:
    """Isolates this process and its children."""
    start = subprocess.Popen.__init__

    def start_isolated(process, *arguments, env=None, **options):
        start(process, *arguments, env=None if env is None else completed(env), **options)

    with (
        TemporaryDirectory(prefix="tests-home-", ignore_cleanup_errors=True) as home,
        TemporaryDirectory(prefix="tests-cwd-", ignore_cleanup_errors=True) as directory,
        chdir(directory),
        pytest.MonkeyPatch.context() as patch,
    ):
        variables = isolated_variables(os.environ, Path(home))
        for name in os.environ.keys() - variables.keys():
            patch.delenv(name)
        for name, value in variables.items():
            patch.setenv(name, value)
        patch.setattr(subprocess.Popen, "__init__", start_isolated)
        yield
