"""The calls of `Admin` about Wasm modules and their vendors."""

from __future__ import annotations

from typing import NamedTuple

from rivven_client.admin import rest
from rivven_client.admin.calls import Calls, Item, as_items, changes, make_async, reads
from rivven_client.admin.http import AdminApi
from rivven_client.failures import ClientFailed, FailureKind

SENT_BYTES_MAX = 17 << 20
"""The most bytes of a Wasm module that are uploaded.

More need not be sent, because the broker refuses and audits a file of this size.
"""

PIECE_BYTES = 512 << 10
IMPORT_SECONDS = 60.0


class WasmKey(NamedTuple):
    """The cluster's public key for Wasm modules, as the Admin API reports it.

    `rivven connect` does not trust this answer, but only the key pinned in its configuration.
    """

    key_id: str
    pem: str
    cluster_id: str
    realm: str
    successions: list[str]


def digests_of(api: AdminApi, name: str, version: int | None) -> list[str]:
    """The SHA-256 of a module's versions, or of one. Raises ClientFailed if there is none."""
    found = {f"{each['name']}/{each['version']}": each["sha256"] for each in rest.list_modules(api)}
    for each in rest.list_module_revocations(api):
        found = dict.fromkeys(each["modules"], each["sha256"]) | found
    wanted = name if version is None else f"{name}/{version}"
    digests = {digest for key, digest in found.items() if wanted in (key, key.partition("/")[0])}
    if not digests:
        raise ClientFailed(f"there is no WebAssembly module {wanted}", FailureKind.NOT_FOUND)
    return sorted(digests)


class WasmCalls(Calls):
    @reads
    def wasm_key(self) -> WasmKey:
        """Returns the cluster's public key for Wasm modules, which `rivven connect` pins.

        The answer also has the signed statements by which each earlier key named its successor.
        """
        found = rest.wasm_key(self.api)
        return WasmKey(
            found["key_id"], found["pem"], found["cluster_id"], found["realm"], found["successions"]
        )

    @reads
    def wasm_vendors(self) -> list[Item]:
        """The vendors whose modules may be imported."""
        return as_items(rest.list_vendors(self.api))

    @changes
    def trust_wasm_vendor(self, pem: str, name: str = "") -> Item:
        """Trusts a vendor's public Ed25519 key, so that Wasm modules signed with it may be imported.

        The answer has its `key_id`.
        """
        return dict(rest.trust_vendor(self.api, pem, name))

    @changes
    def distrust_wasm_vendor(self, key_id: str) -> list[int]:
        """Distrusts a vendor, which stops its modules. Returns the nodes that have not confirmed this."""
        return self._revoke_and_list_unconfirmed(rest.delete_vendor, key_id)

    @reads
    def wasm_modules(self) -> list[Item]:
        """The imported modules. `problem` says why one may not run."""
        return as_items(rest.list_modules(self.api))

    @changes
    def import_wasm_module(self, data: bytes) -> Item:
        """Import a module that a trusted vendor has signed. The answer has `name`, `version` and `sha256`."""
        api = AdminApi.of(self.connection, max(self.connection.timeout_s, IMPORT_SECONDS))
        return dict(rest.import_module(api, body=data[:SENT_BYTES_MAX]))

    @reads
    def wasm_module_bytes(self, name: str, version: int) -> bytes:
        """Downloads a Wasm module with its two signatures, and verifies neither."""
        api, pieces = self.api, list[bytes]()
        while len(pieces) * PIECE_BYTES < SENT_BYTES_MAX and (not pieces or len(pieces[-1]) == PIECE_BYTES):
            piece = rest.module_bytes(api, name, version, query={"piece": len(pieces)})
            if piece is None:
                raise ClientFailed(f"there is no WebAssembly module {name}/{version}", FailureKind.NOT_FOUND)
            pieces.append(piece)
        return b"".join(pieces)

    @changes
    def remove_wasm_module(self, name: str, version: int) -> None:
        """Removes a module that no transform uses, which frees its storage. It can be imported again."""
        rest.delete_module(self.api, name, version)

    @reads
    def wasm_revocations(self) -> list[Item]:
        """The revoked modules, by `sha256`."""
        return as_items(rest.list_module_revocations(self.api))

    @changes
    def revoke_wasm_module(self, name: str, version: int, reason: str = "") -> Item:
        """Revoke a module's code for ever, under any name.

        The answer's `unheard_nodes` are the nodes that have not confirmed this.
        """
        api = self.api
        [digest] = digests_of(api, name, version)
        answer = rest.revoke_module(api, digest, reason)
        return {**answer, "unheard_nodes": sorted(api.unheard)}


class AwaitedWasmCalls:
    wasm_key = make_async(WasmCalls.wasm_key)
    wasm_vendors = make_async(WasmCalls.wasm_vendors)
    trust_wasm_vendor = make_async(WasmCalls.trust_wasm_vendor)
    distrust_wasm_vendor = make_async(WasmCalls.distrust_wasm_vendor)
    wasm_modules = make_async(WasmCalls.wasm_modules)
    import_wasm_module = make_async(WasmCalls.import_wasm_module)
    wasm_module_bytes = make_async(WasmCalls.wasm_module_bytes)
    remove_wasm_module = make_async(WasmCalls.remove_wasm_module)
    wasm_revocations = make_async(WasmCalls.wasm_revocations)
    revoke_wasm_module = make_async(WasmCalls.revoke_wasm_module)
