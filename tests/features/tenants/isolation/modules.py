"""The vendors and modules of the test of isolation. They are the same on every broker."""

from rivven_shared import wasm_signatures as signatures

_VENDOR, _SPARE = b"v" * 32, signatures.public_key_of(b"s" * 32)
VENDOR_PEM = signatures.public_pem(signatures.public_key_of(_VENDOR))
SPARE_PEM, SPARE_ID = signatures.public_pem(_SPARE), signatures.key_id(_SPARE)
"""The routes trust and distrust this vendor, so that the other one stays."""


def module(name, version, note=""):
    """It is unsigned if the name is none that a module can have."""
    code = b"\0asm\1\0\0\0" + signatures.section(b"note", note)
    try:
        return signatures.sign_module(code, _VENDOR, name, version)
    except signatures.SignatureRefused:
        return code
