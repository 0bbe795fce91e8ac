"""Builds the sink for the metrics of clients, if the configuration names a collector."""

from __future__ import annotations

from importlib import import_module

from rivven.api.client_metrics.sink import MetricsSink
from rivven.config.tracing import ClientMetricsConfig
from rivven.core.plugin_lookup import how_to_install
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.telemetry import Metrics
from rivven_shared.tls import client_context


def build_sink(config: ClientMetricsConfig, metrics: Metrics) -> MetricsSink | None:
    """Build the sink, if configured. Raises StartFailed now for errors that would fail the first push."""
    if config.endpoint is None:
        return None
    try:
        import_module("opentelemetry.proto")
        if config.ca_path is not None:
            client_context(config.ca_path)
        return MetricsSink(config, metrics)
    except ImportError as error:
        reason, hint = f": needs the packages of OpenTelemetry: {error}", how_to_install("tracing")
    except OSError as error:
        reason, hint = f".ca_path: {error}", "name a readable file of PEM certificates"
    except ValueError as error:
        reason, hint = f".authorization: {error}", "the secret is the header's value, such as `Bearer TOKEN`"
    raise StartFailed(f"client_metrics{reason}", hint, ExitCode.CONFIG)
