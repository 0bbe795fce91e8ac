"""A real Prometheus, with a given configuration or as the ServiceMonitor of a site says."""

from __future__ import annotations

import json
import subprocess
import tempfile
import urllib.request
from contextlib import contextmanager
from urllib.parse import urlencode

from tests.cluster.machines import until
from tests.deployment.programs import program
from tests.shipped.ports import free_port


def _job(site):
    monitor = site.manifests["ServiceMonitor/rivven"]["spec"]
    [endpoint], wanted = monitor["endpoints"], monitor["selector"]["matchLabels"].items()
    [service] = [item for item in site.of_kind("Service") if wanted <= item["metadata"]["labels"].items()]
    [port] = [port["targetPort"] for port in service["spec"]["ports"] if port["name"] == endpoint["port"]]
    authority = endpoint["tlsConfig"]["ca"]["secret"]
    (site.directory / "trusted.crt").write_text(site.data[authority["name"]][authority["key"]])
    return {
        "job_name": service["metadata"]["name"],
        "scheme": endpoint["scheme"],
        "basic_auth": {key: site.data[at["name"]][at["key"]] for key, at in endpoint["basicAuth"].items()},
        "tls_config": {"ca_file": "trusted.crt", "server_name": endpoint["tlsConfig"]["serverName"]},
        "static_configs": [
            {"targets": [f"127.0.0.1:{pod.ports[port]}"], "labels": {"__meta_kubernetes_pod_name": name}}
            for name, pod in site.pods.items()
        ],
        "relabel_configs": [
            {"source_labels": rule["sourceLabels"], "target_label": rule["targetLabel"]}
            for rule in endpoint["relabelings"]
        ],
    }


def prometheus(site):
    config = {
        "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
        "rule_files": ["rivven-rules.yaml"],
        "scrape_configs": [_job(site)],
    }
    return prometheus_in(site.directory, json.dumps(config))


@contextmanager
def prometheus_in(directory, config):
    """Gives a function that asks its HTTP API. `config` is the text of its file."""
    (directory / "prometheus.yml").write_text(config)
    address, log = f"127.0.0.1:{free_port()}", directory / "prometheus.log"
    series = tempfile.mkdtemp(prefix="series-", dir=directory)
    command = [program("prometheus"), "--config.file=prometheus.yml", f"--storage.tsdb.path={series}"]
    command.append(f"--web.listen-address={address}")

    def ask(path, **query):
        with urllib.request.urlopen(f"http://{address}/api/v1/{path}?{urlencode(query)}") as answer:
            return json.load(answer)["data"]

    with log.open("w") as output, subprocess.Popen(command, cwd=directory, stderr=output) as process:
        try:
            until(lambda: process.poll() is not None or "Server is ready" in log.read_text())
            assert process.poll() is None, log.read_text()
            yield ask
        finally:
            process.kill()
