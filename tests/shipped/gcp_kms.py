"""A fake of Google Cloud KMS and of its token endpoint, after the published REST interface (v1)."""

import functools
import json
import os
import time
from base64 import b64decode, b64encode
from datetime import UTC, datetime
from urllib.parse import parse_qsl

import jwt
from crc32c import crc32c
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from tests.shipped.scripted import ScriptedServer

RING = "projects/acme/locations/europe-west3/keyRings/brokers"
KEY = f"{RING}/cryptoKeys/rivven"
VERSIONS = "/cryptoKeyVersions"
PAGE = 2  # The service may answer with fewer than were asked for.
CODES = {"INVALID_ARGUMENT": 400, "FAILED_PRECONDITION": 400, "UNAUTHENTICATED": 401}
CODES |= {"PERMISSION_DENIED": 403, "NOT_FOUND": 404, "RESOURCE_EXHAUSTED": 429, "UNAVAILABLE": 503}


def failure(status, message="no"):
    return CODES[status], {"error": {"code": CODES[status], "message": message, "status": status}}


@functools.cache
def account_key():
    return rsa.generate_private_key(65537, 2048)


def moment(seconds):
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S.%f000Z")


def checked(field, content):
    return {field: b64encode(content).decode(), f"{field}Crc32c": str(crc32c(content))}


class FakeCloudKms(ScriptedServer):
    def __init__(self):
        super().__init__()
        self.versions, self.primary, self.tokens, self._material = {}, {}, [], {}
        self.stale = {}
        """By name: what a replica that is behind answers to a GET."""
        self.tamper = lambda answer: answer
        self.make(KEY)

    def make(self, key):
        """Add a version. The first one of a key is its primary."""
        name = f"{key}{VERSIONS}/{len(self._versions_of(key)) + 1}"
        self.versions[name] = {"name": name, "state": "ENABLED", "createTime": moment(time.time())}
        self._material[name] = AESGCM(os.urandom(32))
        self.primary.setdefault(key, name)
        return name

    def rotate(self):
        self.primary[KEY] = self.make(KEY)

    def section(self, directory, url=None, **fields):
        """The section `kms`, with the key of a service account whose tokens come from here."""
        url = url or self.url
        pem = account_key().private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        account = {
            "type": "service_account",
            "client_email": "broker@acme.example",
            "private_key": pem.decode(),
        }
        (directory / "account.json").write_text(json.dumps(account | {"token_uri": f"{url}/token"}))
        known = {"provider": "gcp", "key_id": KEY, "endpoint_url": url, "timeout_secs": 30}
        return known | {"credentials": f"file:{directory / 'account.json'}"} | fields

    def parse(self, content):
        return dict(parse_qsl(content.decode())) if content[:1].isalpha() else super().parse(content)

    def answer(self, request):
        if request.path == "/token":
            assert request.body["grant_type"] == "urn:ietf:params:oauth:grant-type:jwt-bearer"
            audience = "https://oauth2.googleapis.com/token"
            key = jwt.PyJWK.from_json(jwt.algorithms.RSAAlgorithm.to_jwk(account_key().public_key()))
            claims = jwt.decode(request.body["assertion"], key, ["RS256"], audience=audience)
            assert claims["scope"] == "https://www.googleapis.com/auth/cloudkms"
            self.tokens.append(f"access-{os.urandom(8).hex()}")
            return 200, {"access_token": self.tokens[-1], "expires_in": 3599, "token_type": "Bearer"}
        headers = {name.lower(): value for name, value in request.headers.items()}
        if headers.get("authorization", "").removeprefix("Bearer ") not in self.tokens:
            return failure("UNAUTHENTICATED")
        path, _, query = request.path.removeprefix("/v1/").partition("?")
        name, _, verb = path.partition(":")
        if name.removesuffix(VERSIONS) not in self.primary and name not in self.versions:
            return failure("NOT_FOUND")
        if request.method == "GET":
            return self.stale.get(name) or (200, self._get(name, dict(parse_qsl(query))))
        for field in [field for field in request.body if field.endswith("Crc32c")]:
            if crc32c(b64decode(request.body[field.removesuffix("Crc32c")])) != int(request.body[field]):
                return failure("INVALID_ARGUMENT", f"The checksum in field {field} did not match the data.")
        status, answer = getattr(self, f"_{verb.lower() or 'create'}")(name, request.body)
        return status, self.tamper(answer)

    def _versions_of(self, key):
        return [version for name, version in self.versions.items() if name.startswith(key + VERSIONS)]

    def _get(self, name, query):
        if name in self.versions:
            return self.versions[name]
        if name in self.primary:
            return {"name": name, "purpose": "ENCRYPT_DECRYPT", "primary": self.versions[self.primary[name]]}
        every, first = self._versions_of(name.removesuffix(VERSIONS)), int(query.get("pageToken", 0))
        more = {"nextPageToken": str(first + PAGE)} if first + PAGE < len(every) else {}
        return {"cryptoKeyVersions": every[first : first + PAGE], "totalSize": len(every)} | more

    def _create(self, name, _body):
        return 200, self.versions[self.make(name.removesuffix(VERSIONS))]

    def _updateprimaryversion(self, name, body):
        self.primary[name] = f"{name}{VERSIONS}/{body['cryptoKeyVersionId']}"
        return 200, self._get(name, {})

    def _destroy(self, name, _body):
        if self.versions[name]["state"] not in ("ENABLED", "DISABLED"):
            return failure("FAILED_PRECONDITION")
        self.versions[name] |= {
            "state": "DESTROY_SCHEDULED",
            "destroyTime": moment(time.time() + 30 * 86_400),
        }
        return 200, self.versions[name]

    def _encrypt(self, name, body):
        name = self.primary.get(name, name)
        if self.versions[name]["state"] != "ENABLED":
            return failure("FAILED_PRECONDITION")
        head = int(name.rpartition("/")[2]).to_bytes(4) + os.urandom(12)
        plain, associated = (b64decode(body[field]) for field in ("plaintext", "additionalAuthenticatedData"))
        return 200, checked("ciphertext", head + self._material[name].encrypt(head, plain, associated)) | {
            "name": name,
            "verifiedPlaintextCrc32c": "plaintextCrc32c" in body,
            "verifiedAdditionalAuthenticatedDataCrc32c": "additionalAuthenticatedDataCrc32c" in body,
        }

    def _decrypt(self, key, body):
        """The ciphertext, not the request, names the version."""
        blob, associated = (b64decode(body[field]) for field in ("ciphertext", "additionalAuthenticatedData"))
        name = f"{key}{VERSIONS}/{int.from_bytes(blob[:4])}"
        if name in self.versions and self.versions[name]["state"] != "ENABLED":
            return failure("FAILED_PRECONDITION")
        try:
            return 200, checked("plaintext", self._material[name].decrypt(blob[:16], blob[16:], associated))
        except KeyError, ValueError, InvalidTag:
            return failure("INVALID_ARGUMENT", "Decryption failed: the ciphertext is invalid.")
