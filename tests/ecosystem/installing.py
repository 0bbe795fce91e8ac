"""Installs the tools of `tools/` into `build/ecosystem`, when a test first needs them.

A missing system package skips the test. A download or compilation that fails is a failure.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.interop.programs import JAVA_RELEASE, missing_java

TOOLS = Path(__file__).parent / "tools"
INSTALLED = Path(__file__).parents[2] / "build/ecosystem"
SMALL_JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx768m"]
APICURIO = "io.apicurio:apicurio-registry-app:3.3.3:tar.gz:all"


def program(name, package, *directories):
    path = os.pathsep.join([os.environ["PATH"], "/usr/sbin", *map(str, directories)])
    return shutil.which(name, path=path) or pytest.skip(f"{name} is not installed (Debian package {package})")


def jars(tool):
    """The directory with the jars of a tool's `pom.xml` and with its compiled programs."""
    target = INSTALLED / tool
    options = [f"--file={TOOLS / tool}", "-DincludeScope=runtime", f"-DoutputDirectory={target}"]
    commands = [_maven("copy-dependencies", *options)]
    if sources := sorted((TOOLS / tool).glob("*.java")):
        javac = ["javac", f"--release={JAVA_RELEASE}", *(f"-J{option}" for option in SMALL_JVM)]
        commands.append([*javac, "-d", target, "-cp", target / "*", *sources])
    return _install(tool, commands)


def java_command(tool, main, *arguments):
    directory = jars(tool)
    return ["java", *SMALL_JVM, "-cp", f"{directory}:{directory}/*", main, *arguments]


def apicurio_command():
    unpack = _maven("unpack", f"-Dartifact={APICURIO}", f"-DoutputDirectory={INSTALLED / 'apicurio'}")
    jar = _install("apicurio", [unpack]) / "quarkus-run.jar"
    return ["java", *SMALL_JVM, "-Dquarkus.config.locations=registry.properties", "-jar", jar]


def python_with(tool, base=sys.executable):
    """A tool with a lock has its own environment, because its versions need not fit the project's."""
    python = INSTALLED / tool / "bin/python"
    pip = [python, "-m", "pip", "--disable-pip-version-check", "install", "--require-hashes", "--no-deps"]
    _install(tool, [[base, "-m", "venv", "."], [*pip, "-r", TOOLS / tool / "requirements.lock"]])
    return python


def _maven(goal, *options):
    if reason := missing_java():
        pytest.skip(reason)
    plugin = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0"
    return ["mvn", "-q", "-B", f"{plugin}:{goal}", *options]


def _install(tool, commands):
    """Run the commands in an empty directory, unless they already ran with the same sources."""
    target = INSTALLED / tool
    stamp = target / ".installed"
    state = repr([commands, [source.read_text() for source in sorted(TOOLS.glob(f"{tool}/*.*"))]])
    if not stamp.exists() or stamp.read_text() != state:
        shutil.rmtree(target, ignore_errors=True)
        target.mkdir(parents=True)
        environment = {"MAVEN_OPTS": " ".join(SMALL_JVM)} | dict(os.environ)
        for command in commands:
            subprocess.run(command, cwd=target, env=environment, check=True)
        stamp.write_text(state)
    return target
