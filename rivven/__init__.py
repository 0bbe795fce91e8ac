"""Rivven: a log broker that speaks the Apache Kafka protocol and is secure from its first second."""

import os
import sys

__version__ = "0.11.0"

NEEDS_WSL = "on Windows, Rivven needs WSL: run `wsl --install`, and install Rivven inside it"

# A wheel has its own copy of the client's packages. The broker prefers it to an installed rivven-client,
# which may be of another version.
_BUNDLED = os.path.join(os.path.dirname(__file__), "_bundled")
if os.path.isdir(_BUNDLED):
    sys.path.insert(0, _BUNDLED)
