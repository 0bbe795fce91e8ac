"""Rivven: a log broker that speaks the Apache Kafka protocol and is secure from its first second."""

__version__ = "0.7.0"

NEEDS_WSL = "on Windows, Rivven needs WSL: run `wsl --install`, and install Rivven inside it"
