"""The unsigned varint that Kafka's protocol, Avro, Protobuf and WebAssembly (as LEB128) all use. Pure."""


def uvarint(value: int) -> bytes:
    """Encodes a number that is not negative, seven bits to a byte and the lowest first."""
    if value < 0x80:
        return value.to_bytes(1)
    out = bytearray()
    while value >= 0x80:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)
