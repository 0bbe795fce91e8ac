"""Keys are rotated, moved, shredded and lost at random, and the broker crashes meanwhile.

After each step the broker is asked whether it would start again. If it says so, it is killed, and must come
back with all its records. If not, a broker on a copy of its files must fail or lack records, and the rescue
of the manual must mend that. The model is the records that were written.
"""

import itertools
import json
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from rivven.config.storage import EncryptionConfig
from rivven.keys.key_file import PrivateOsFiles
from rivven.keys.key_store_backup import export_store, topics_in
from rivven.keys.loader import load_provider
from rivven_keys.provider import KeyContext, KeyProviderError
from tests.conformance.key_sites import KeySite, at_keyring, at_vault, running_openbao
from tests.generated.driver import Scenario, play, step
from tests.seeds import seeds

SEEDS = seeds(1)
STEPS = 14
NAMED = "payments"


class KeyHistory(Scenario):
    def __init__(self, directory, bao):
        super().__init__()
        self.directory, self.bao = directory, bao
        self._numbers = itertools.count(1)
        self.provider, self.names = self._new_provider("vault")
        self.site = KeySite(directory, self.provider, key_names=self.names)
        self.rescue = None
        """Mends the present loss. None while nothing is lost."""

    def begin(self):
        self.site.create("plain-name")
        self.site.create("named", encryption_key=NAMED)

    def _new_provider(self, kind):
        number = next(self._numbers)
        if kind == "file":
            return at_keyring(self.directory / f"keyring-{number}" / "keyring"), {}
        for name in (f"default-{number}", f"named-{number}"):
            self.bao.make_key(name)
        return at_vault(self.bao, self.directory, f"default-{number}"), {NAMED: f"named-{number}"}

    def _vault_keys(self):
        return [self.provider["vault"]["key"], *self.names.values()] if "vault" in self.provider else []

    def _ask(self, operation, **body):
        answer = self.site.keys.web.post(f"/v1/keys/{operation}", body or None)
        assert answer.status < 300, answer.text
        return answer.json

    def _perhaps_crashing(self, operation, **body):
        """Kills the broker in the middle of some operations. Returns whether it has."""
        if not self.chance(0.4):
            self._ask(operation, **body)
            return False
        pause = self.random.uniform(0, 0.15)
        self.note(f"killed after {pause:.3f} s")
        web = self.site.keys.web
        with ThreadPoolExecutor(1) as thread:
            thread.submit(web.post, f"/v1/keys/{operation}", body or None)
            time.sleep(pause)
            self.site.broker.kill()
        self.site.broker.start()
        return True

    def _verdict(self):
        node = self.site.restart_check()
        assert node["verdict"] in ("would_start", "would_fail"), node
        return node["verdict"] == "would_start"

    def check(self):
        would_start = self._verdict()
        if self.rescue is not None:
            self.note(f"the broker says that it would start: {would_start}")
            assert self.site.a_copy_starts_with_all_records() == would_start
            rescue, self.rescue = self.rescue, None
            rescue()
            would_start = self._verdict()
        assert would_start
        if self.chance(0.5):  # Other histories go on with what the broker has cached.
            self.note("killed")
            self.site.assert_survives_a_crash()

    def finish(self):
        self.site.assert_survives_a_crash()

    # -- what operators do -----------------------------------------------------------------------------------

    @step(2)
    def create(self):
        name, configs = f"topic-{next(self._numbers)}", self.pick([{}, {"encryption_key": NAMED}])
        self.note(f"{name} {configs}")
        self.site.create(name, **configs)

    @step(2)
    def rotate(self):
        key = self.pick(["", NAMED])
        self.note(key or "the default key")
        self._perhaps_crashing("rotate", key=key)
        if self.chance(0.5):
            self._perhaps_crashing("rewrap")

    @step()
    def reencrypt(self):
        topic = self.pick(self.site.records)
        self.note(topic)
        self._perhaps_crashing("reencrypt", topic=topic)
        self.site.write(topic)
        self.site.broker.until(lambda: not self.site.keys.topic(topic)["reencrypting"])

    @step(2)
    def shred(self):
        topic = self.pick(name for name in self.site.records if name.startswith("topic-"))
        self.note(topic)
        web, topic_id = self.site.keys.web, self.site.keys.topic(topic)["topic_id"]
        backup = topics_in(export_store(PrivateOsFiles(), str(self.site.store)))
        if self._perhaps_crashing("shred", topic=topic):
            self.site.broker.until(lambda: web.get("/v1/keys").json["running"] is None)
        listed = [each for each in web.get("/v1/keys/certificates").json["items"] if each["topic"] == topic]
        if not listed:
            return  # The crash came first, so the topic must still have its records.
        del self.site.records[topic]
        [stored] = [each for each in backup.values() if str(each.topic_id) == topic_id]
        context = KeyContext(self.site.broker.ready["cluster_id"]).topic(stored.topic_id)
        provider = load_provider(EncryptionConfig(**self.provider), self.site.broker.data, read_only=True)
        with pytest.raises(KeyProviderError):
            provider.unwrap(stored.wrapped, context)
        provider.close()
        certificate = json.loads(web.get(f"/v1/keys/certificates/{listed[0]['id']}").text)
        kinds = {kek["provider"] for kek in certificate["key_encryption_keys"]}
        assert (certificate["state"], kinds) == ("complete", {self.provider["key_source"]})

    @step(2)
    def move(self):
        self._move(self._perhaps_crashing)

    def _move(self, ask):
        old, old_keys = self.provider, self._vault_keys()
        self.provider, self.names = self._new_provider(self.pick(["file", "vault"]))
        self.note(f"from {old['key_source']} to {self.provider['key_source']}")
        self.site.configure(self.provider, key_names=self.names, previous=old)
        if ask("move") is True:
            self.site.assert_all_records_are_there()
            self._ask("move")
        self.site.configure(self.provider, key_names=self.names)
        self._destroy(old, old_keys)

    def _destroy(self, provider, vault_keys):
        for key in vault_keys:
            with suppress(Exception):  # It may be lost already.
                self.bao.delete_key(key)
        if "file" in provider:
            shutil.rmtree(provider["file"]["path"].removesuffix("/keyring"), ignore_errors=True)

    # -- what goes wrong -------------------------------------------------------------------------------------

    @step(2)
    def lose_vault_key(self):
        key = self.pick(self._vault_keys())
        made_again = self.chance(0.6)
        self.note(f"{key}, made again: {made_again}")
        (self.bao.renew_key if made_again else self.bao.delete_key)(key)

        def rescue():
            if not made_again:
                self.bao.make_key(key)
            self._ask("rewrap")

        self.rescue = rescue

    @step()
    def lose_provider(self):
        self.note(self.provider["key_source"])
        self._destroy(self.provider, self._vault_keys())
        self.rescue = lambda: self._move(self._ask)

    @step()
    def restore_an_older_keyring(self):
        self.require("file" in self.provider)
        keyring = self.directory / self.provider["file"]["path"]
        older, rewraps = keyring.read_bytes(), self.chance(0.7)
        self.note(f"after a rotation; with a rewrap: {rewraps}")
        self._ask("rotate")
        if rewraps:
            self._ask("rewrap")
        keyring.write_bytes(older)
        self.rescue = lambda: self._ask("rewrap")

    @step()
    def lose_key_file(self):
        files = [self.site.broker.data / "encryption.key", *map(self.site.key_file, self.site.records)]
        file, damaged = self.pick(files), self.chance(0.5)
        self.note(f"{file.name}, damaged: {damaged}")
        file.write_bytes(file.read_bytes()[:-9]) if damaged else file.unlink()
        self.rescue = lambda: self._ask("rewrap")

    @step()
    def forget_previous(self):
        """The configuration names another provider, and not the present one."""
        other, names = self._new_provider(self.pick(["file", "vault"]))
        self.note(other["key_source"])
        self.site.configure(other, key_names=names)
        self.rescue = lambda: self.site.configure(self.provider, key_names=self.names)


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", SEEDS)
def test_broker_starts_with_all_records_exactly_when_it_says_so(tmp_path, seed):
    with running_openbao(tmp_path / "openbao") as bao:
        history = KeyHistory(tmp_path, bao)
        with history.site:
            history.begin()
            play(history, seed, STEPS)
