"""Signs and imports modules as the vendor of the tests."""

import os
from types import SimpleNamespace

from rivven_shared.wasm_signatures import public_key_of, public_pem, sign_module

VENDOR = os.urandom(32)


def signed(code, name, version=1, vendor=VENDOR):
    return sign_module(code, vendor, name, version)


def import_module(admin, code, name, version=1):
    """Trust the vendor, sign and import with a blocking `Admin`. The result has name, version and sha256."""
    admin.trust_wasm_vendor(public_pem(public_key_of(VENDOR)), "tests")
    return SimpleNamespace(**admin.import_wasm_module(signed(code, name, version)))
