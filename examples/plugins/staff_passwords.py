# staff_passwords.py
import hashlib
import hmac
import json
from pathlib import Path

from rivven.plugins import Identity, PluginSettings, ProviderAnswer, Refused, Secret


def hash_password(password: str, salt: str, pepper: str) -> str:
    return hashlib.scrypt(password.encode(), salt=(salt + pepper).encode(), n=2**14, r=8, p=1).hex()


class StaffFile:
    class Settings(PluginSettings):
        path: Path
        pepper: Secret

    def __init__(self, settings: Settings) -> None:
        self.settings = settings

    def read_users(self) -> dict:
        return json.loads(self.settings.path.read_text())  # An exception counts as Unavailable.

    def check_password(self, name: str, password: str) -> ProviderAnswer:
        name = name.lower()  # The file's own spelling.
        # An unknown name costs a hash too, so that the time of the answer does not reveal it.
        user = self.read_users().get(name, {"salt": "", "hash": ""})
        given = hash_password(password, user["salt"], self.settings.pepper.read())
        if not hmac.compare_digest(given, user["hash"]):
            return Refused("unknown user or wrong password")
        return Identity(name, user["groups"])

    def look_up(self, name: str) -> ProviderAnswer:
        user = self.read_users().get(name)
        return Identity(name, user["groups"]) if user else Refused("unknown user")
