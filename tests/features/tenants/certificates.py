"""Checks a certificate of erasure with the shipped command."""

import json

from tests.conformance.keys_commands import KeysCommand


def verified(broker, certificate):
    keys = KeysCommand(broker)
    (keys.place / "checked.json").write_text(json.dumps(certificate))
    (keys.place / "all.pub").write_text(keys("export-public-key"))
    return keys.json("verify-certificate", "checked.json", "--public-key", "all.pub")
