"""A certificate of erased records that 0.5.0 has issued still verifies. Its private key was not kept."""

from pathlib import Path

from rivven_cli.exits import Exit
from rivven_cli.main import run

CERTIFICATE = Path(__file__).with_name("baa3ebb4-erased-records.json")
PUBLIC_KEY = Path(__file__).with_name("baa3ebb4-erased-records.pub")


def test_released_erasure_certificate_verifies_unless_it_was_changed(capsys, tmp_path):
    assert run(["erase", "verify", str(CERTIFICATE), "--public-key", str(PUBLIC_KEY)]) == Exit.OK
    printed = capsys.readouterr().out
    assert "GDPR-17" in printed and "the mirror of orders in the cluster of the bridge west" in printed

    changed = tmp_path / "changed.json"
    changed.write_text(CERTIFICATE.read_text().replace("GDPR-17", "GDPR-18"))
    assert run(["erase", "verify", str(changed), "--public-key", str(PUBLIC_KEY)]) == Exit.REFUSED
