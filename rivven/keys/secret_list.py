"""The list of the secrets that all nodes share, and of what else a node's disk holds.

`rivven cluster rotate-shared` acts on it, and the manual's tables are written from it. Every name of
`secrets.PLAIN_FILES` is either in `SHARED` or in `OF_ONE_NODE`, or a test fails.
"""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from rivven.keys import secrets


class ListedSecret(NamedTuple):
    """A secret that all nodes share. The texts are for operators, and must fit into a cell of a table."""

    name: str
    after_leak: Literal["always", "on request", "never"]
    """Whether it is rotated after a leak. Only a rotation that breaks nothing is made unasked."""
    risk: str
    """What whoever has it can do."""
    cost: str
    """What a rotation changes, or why there is none."""
    remains: str = ""
    """What the operator must still do, because the old value counts somewhere else."""


SHARED: Final = (
    ListedSecret(
        secrets.TOKEN_SIGNING,
        "always",
        "sign a token for any user of any tenant",
        "all exchanged tokens end, and clients exchange new ones",
        "have services that verify these tokens fetch the tenants' public keys again",
    ),
    ListedSecret(
        secrets.TOKEN_HASH,
        "always",
        "test a guess of an API token, and learn which token ids exist; it cannot make a token",
        "none, because an older key stays while a valid API token is hashed under it",
    ),
    ListedSecret(
        secrets.SCRAM_DECOY,
        "always",
        "learn which users exist",
        "whoever asks for SCRAM challenges before and after it learns which users exist",
    ),
    ListedSecret(
        secrets.WASM_SIGNING,
        "always",
        "sign modules and deployments that runners accept",
        "none, because the old key names the new one",
        "runners accept the old key until you pin the new one there: `rivven wasm key`",
    ),
    ListedSecret(
        secrets.BRIDGE_SEALING,
        "always",
        "decrypt the credentials of bridges",
        "none, because the credentials are encrypted again",
        "change each bridge's credentials at its source, then: `rivven bridge alter NAME --from FILE`",
    ),
    ListedSecret(
        secrets.MASK_TOKEN,
        "on request",
        "test guesses of tokenised values, and undo the tokens of integers",
        "every token changes, so new records no longer join with stored ones; masks on read drop the"
        " headers of older dead letters",
    ),
    ListedSecret(
        secrets.RECORD_ERASURE,
        "on request",
        "forge the certificates of erasure orders",
        "saved certificates verify only with the old public key, so save that first:"
        " `rivven erase export-public-key`",
        "hand out the new public key, and trust the old one only for the certificates that you have saved",
    ),
    ListedSecret(
        secrets.BACKUP_SEALING,
        "never",
        "read and forge the backup of the metadata, with access to the bucket",
        "it cannot be rotated, because a restore opens the backups of all nodes with one key",
        "replace the bucket's credentials, and revoke the old ones",
    ),
)

OF_ONE_NODE: Final = (secrets.AUDIT_SIGNING, secrets.ERASURE_SIGNING)


class Exposed(NamedTuple):
    """Something else on a node's disk, which no rotation of a shared secret takes from a thief."""

    what: str
    remedy: str


EXPOSED: Final = (
    Exposed(
        "the password verifiers of all users, which allow guessing offline",
        "set new passwords: `rivven user passwd`",
    ),
    Exposed(
        "the hashes and SCRAM verifiers of API tokens, which are enough to authenticate only together with a"
        " recorded SCRAM exchange",
        "`rivven auth token rotate`, or revoke them",
    ),
    Exposed(
        "the node's TLS keys, with which a thief can pose as a broker to clients",
        "issue certificates with new keys; clients trust the old ones until they expire, or until you"
        " rotate the CA",
    ),
    Exposed(
        "the node's records; with encryption also its topic keys, if the keyring or the provider's"
        " credentials were stolen too",
        "revoke those credentials, then `rivven keys rotate`, `rewrap` and `reencrypt`; the stolen records"
        " stay readable",
    ),
    Exposed(
        "the credentials that its configuration names: passwords of the users file, identity providers, the"
        " key provider, audit outputs",
        "replace each where it was issued",
    ),
    Exposed(
        "the bucket's credentials, and with them the records and backups of all nodes",
        "replace them, and revoke the old ones",
    ),
    Exposed(
        f"the node's own keys {' and '.join(f'`{name}`' for name in OF_ONE_NODE)}",
        "trust nothing that they signed after the theft; if the node stays,"
        " `rivven keys rotate --signing audit` and `--signing erasure`",
    ),
    Exposed(
        "the permissions of an administrator, for as long as the thief could authenticate as a node",
        "look for users, tokens, roles and ACLs that you did not make",
    ),
)
