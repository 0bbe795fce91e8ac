"""Writes values for Java's properties files, which both the broker and the command create. Pure."""


def escape_value(text: str) -> str:
    """Returns a value as a Java properties file must have it. The result is printable ASCII."""
    units = text.replace("\\", "\\\\").replace("\n", "\\n").encode("utf-16-be")
    codes = (int.from_bytes(units[at : at + 2]) for at in range(0, len(units), 2))
    return "".join(chr(code) if 32 <= code < 127 else f"\\u{code:04x}" for code in codes)
