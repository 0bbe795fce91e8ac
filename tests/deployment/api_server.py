"""As much of Kubernetes' API server as Helm's `lookup` needs. It serves a dictionary of manifests."""

from __future__ import annotations

import json
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

_KINDS = {
    "v1": ("Secret", "PersistentVolumeClaim", "ConfigMap", "Service", "ServiceAccount", "Pod"),
    "apps/v1": ("StatefulSet",),
    "batch/v1": ("Job",),
    "policy/v1": ("PodDisruptionBudget",),
    "networking.k8s.io/v1": ("NetworkPolicy",),
}
_OPENSHIFT = {"security.openshift.io/v1": ("SecurityContextConstraints",)}
_FIXED = {
    "/version": {"major": "1", "minor": "35", "gitVersion": "v1.35.0"},
    "/api": {"kind": "APIVersions", "versions": ["v1"]},
}


def _answer(path, objects):
    served = _KINDS | (_OPENSHIFT if "SecurityContextConstraints/restricted-v2" in objects else {})
    if path == "/apis":
        groups = [
            {"name": version.removesuffix("/v1"), "versions": [{"groupVersion": version, "version": "v1"}]}
            for version in served
            if "/" in version
        ]
        return {"kind": "APIGroupList", "groups": groups}
    for version, kinds in served.items():
        root = f"/apis/{version}" if "/" in version else "/api/v1"
        plurals = {f"{kind.lower()}s": kind for kind in kinds}
        match path.removeprefix(root).split("/"):
            case [""]:
                listed = [{"name": name, "kind": kind, "namespaced": True} for name, kind in plurals.items()]
                return {"kind": "APIResourceList", "groupVersion": version, "resources": listed}
            case ["", "namespaces", _, plural] if plural in plurals:
                items = [item for item in objects.values() if item["kind"] == plurals[plural]]
                return {"apiVersion": version, "kind": f"{plurals[plural]}List", "items": items}
            case ["", "namespaces", _, plural, name] if plural in plurals:
                return objects.get(f"{plurals[plural]}/{name}")
    return _FIXED.get(path)


@contextmanager
def api_server(objects, kubeconfig):
    """Serves `objects`, by `Kind/name`, and writes the file that leads there."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            found = _answer(self.path.partition("?")[0], objects)
            self.send_response(200 if found else 404)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            missing = {"apiVersion": "v1", "kind": "Status", "status": "Failure", "reason": "NotFound"}
            self.wfile.write(json.dumps(found or missing | {"code": 404}).encode())

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        config = {
            "clusters": [{"name": "test", "cluster": {"server": f"http://127.0.0.1:{server.server_port}"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test"}}],
            "current-context": "test",
        }
        kubeconfig.write_text(json.dumps(config))
        kubeconfig.chmod(0o600)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield
        finally:
            server.shutdown()
