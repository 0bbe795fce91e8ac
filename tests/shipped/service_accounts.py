"""An issuer that answers as Kubernetes' API server does, and token files as the kubelet writes them."""

from __future__ import annotations

import tempfile
from pathlib import Path

from tests.shipped.issuer import ScriptedIssuer, answer, claims

CLUSTER = "https://kubernetes.default.svc.cluster.local"
"""The issuer, and the API server's own audience."""


def project(file: Path, token: str) -> Path:
    """Write into a new directory, swap the link `..data`, and remove the token that was there."""
    file.parent.mkdir(exist_ok=True)
    before, version = file.resolve(), Path(tempfile.mkdtemp(prefix="..", dir=file.parent))
    (version / file.name).write_text(token)
    file.with_name("..next").symlink_to(version.name)
    file.with_name("..next").replace(file.with_name("..data"))
    if file.is_symlink():
        before.unlink()
    else:
        file.symlink_to(f"..data/{file.name}")
    return file


class ScriptedCluster(ScriptedIssuer):
    """It answers only to the token that `rotate` has last written. `shown` has each Authorization header."""

    def __init__(self, pki, directory):
        super().__init__(pki)
        self.shown, self.file, self.script = [], directory / "own" / "token", self._refuses
        self.rotate()

    def account(self, namespace, name, **members):
        members = {"sub": f"system:serviceaccount:{namespace}:{name}", **members}
        return self.key.token(
            claims(CLUSTER, **{"kubernetes.io": {"namespace": namespace}}) | members, typ=None
        )

    def rotate(self, issuer=CLUSTER):
        self.own = self.account("default", "rivven", iss=issuer, aud=[issuer])
        project(self.file, self.own + "\n")

    def section(self, **keys):
        """The section `auth.oidc.kubernetes`."""
        files = {"token_path": str(self.file), "ca_path": str(self.pki.ca)}
        return {"audiences": ["rivven"], "api_server": self.url, **files, **keys}

    def _refuses(self, handler):
        self.shown.append(handler.headers["Authorization"])
        if handler.headers["Authorization"] != f"Bearer {self.own}":
            answer(handler, 401, b"{}")
        elif "openid-configuration" not in handler.path and "jwk-set+json" not in handler.headers["Accept"]:
            answer(handler, 406, b"{}")
        else:
            return False
        return True
