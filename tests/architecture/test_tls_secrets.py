"""The keys of a TLS connection stay inside rustls, whose own code protects every record (ADR 0026)."""

import re
import tomllib
from pathlib import Path

NATIVE = Path(__file__).parents[2] / "native"
WAYS_TO_THE_KEYS = re.compile(
    r"secret_extraction|extract_secrets|ExtractedSecrets|TrafficSecrets|kernel_connection|KernelConnection"
    r"|key_log|KeyLog|\baead\b|Message(En|De)crypter|Tls13AeadAlgorithm"
)


def test_no_source_takes_keys_from_rustls_or_encrypts_by_itself():
    sources = {path.name: path.read_text() for path in NATIVE.glob("src/**/*.rs")}
    assert "process_tls_records" in "".join(sources.values())
    found = [(name, match[0]) for name, text in sources.items() for match in WAYS_TO_THE_KEYS.finditer(text)]
    assert found == [("frames.rs", "aead")]
    # That module decrypts stored batches. It knows nothing of TLS, and TLS nothing of it.
    assert not re.search(r"rustls|tls_|seal_", sources.pop("frames.rs"))
    assert [name for name, text in sources.items() if re.search(r"frames::|FrameKey", text)] == ["lib.rs"]


def test_rustls_and_its_own_ciphers_are_the_only_crates_with_cryptography():
    crates = tomllib.loads((NATIVE / "Cargo.toml").read_text())["dependencies"]
    assert set(crates) == {"raft", "protobuf", "slog", "pyo3", "rustls", "aws-lc-rs"}
