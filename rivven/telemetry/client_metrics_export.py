"""Labels the metrics that clients push with their sender, and posts them as OTLP, in a worker process."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from functools import cache
from http.client import HTTPConnection, HTTPSConnection
from typing import Any
from urllib.parse import urlsplit

from rivven_shared.tls import client_context

RESOURCES_MAX = 8
"""The most distinct OTLP resources in a push. Each gets the sender's attributes; clients send only one.

Limit (Metrics of clients): distinct OTLP resources in a metrics push. Refusal: the metrics push is dropped
and counted.
"""

SILENT_SECONDS_MAX = 10.0

_system_context = cache(client_context)
"""The system's authorities load slowly, so they are read once."""


def export_metrics(
    endpoint: str, ca_path: str | None, authorization: str, pushes: Iterable[tuple[Mapping[str, str], bytes]]
) -> int:
    """Send the valid pushes and return their number. It follows no redirect and uses no proxy."""
    valid = [marked for sender, payload in pushes if (marked := _label_with_sender(sender, payload))]
    if not valid:
        return 0
    url, headers = urlsplit(endpoint), {"Content-Type": "application/x-protobuf"}
    if authorization:
        headers["Authorization"] = authorization
    if url.scheme == "http":
        connection = HTTPConnection(url.netloc, timeout=SILENT_SECONDS_MAX)
    else:
        context = _system_context() if ca_path is None else client_context(ca_path)
        connection = HTTPSConnection(url.netloc, timeout=SILENT_SECONDS_MAX, context=context)
    with closing(connection):
        # Protobuf reads joined messages as one, and MetricsData has the layout of an export request.
        connection.request("POST", url.path + (url.query and f"?{url.query}"), b"".join(valid), headers)
        status = connection.getresponse().status
    if status // 100 != 2:
        raise OSError(f"the metrics collector answered with status {status}")
    return len(valid)


def _label_with_sender(sender: Mapping[str, str], payload: bytes) -> bytes | None:
    from google.protobuf.message import DecodeError
    from opentelemetry.proto.metrics.v1.metrics_pb2 import MetricsData

    try:
        pushed = MetricsData.FromString(payload)
    except DecodeError:
        return None
    pushed.DiscardUnknownFields()  # A collector of another version might find attributes in them.
    resources: dict[bytes, Any] = {}
    for entry in pushed.resource_metrics:  # The Java client repeats its resource for each metric.
        first = resources.setdefault(entry.resource.SerializeToString(), entry)
        if first is not entry:
            first.scope_metrics.extend(entry.scope_metrics)
        if len(resources) > RESOURCES_MAX:
            return None
    reserved = set(map(_normalize_key, sender))
    for entry in resources.values():
        for attributes in filter(None, _attribute_lists(entry)):
            kept = [pair for pair in attributes if _normalize_key(pair.key) not in reserved]
            del attributes[:]
            attributes.extend(kept)
        for key, value in sender.items():
            entry.resource.attributes.add(key=key).value.string_value = value.encode(errors="replace")
    return bytes(MetricsData(resource_metrics=resources.values()).SerializeToString())


def _normalize_key(key: str) -> str:
    """Normalize an attribute key as metric stores do, so that `Client.Id` cannot spoof `client_id`."""
    return re.sub("[^a-z0-9]", "", key.lower())


def _attribute_lists(entry: Any) -> Iterator[Any]:
    """Yield the resource, scope and data point attributes, which metric stores merge into one label set."""
    yield entry.resource.attributes
    for scope in entry.scope_metrics:
        yield scope.scope.attributes
        for metric in scope.metrics:
            if kind := metric.WhichOneof("data"):
                yield from (point.attributes for point in getattr(metric, kind).data_points)
