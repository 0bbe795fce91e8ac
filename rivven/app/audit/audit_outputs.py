"""Builds the audit outputs that send to other machines. It is imported only if one is configured."""

from __future__ import annotations

import os
import socket

from rivven.audit.stream_sink import StreamSink
from rivven.audit.syslog_sink import SyslogServer, SyslogSink
from rivven.config.audit import AuditOutput
from rivven.config.value_types import parse_address
from rivven.tls.contexts import client_context
from rivven_shared.secret_text import password_in


def syslog_sink(output: AuditOutput) -> SyslogSink:
    """Build the sink that sends audit lines to a syslog server."""
    assert output.address is not None
    address = parse_address(output.address)
    server = SyslogServer(
        address.host,
        address.port,
        output.transport or "udp",
        output.facility or "auth",
        str(output.ca_path) if output.ca_path is not None else None,
    )
    return SyslogSink(server, socket.gethostname(), os.getpid(), client_context)


def stream_sink(output: AuditOutput) -> StreamSink:
    """Build the sink for a topic of another cluster. Raises ValueError if the password is unreadable."""
    assert output.bootstrap_servers is not None
    assert output.topic is not None
    protocol = output.security_protocol or ("sasl_ssl" if output.username else "ssl")
    settings = {"bootstrap.servers": output.bootstrap_servers, "security.protocol": protocol}
    if output.username is not None and output.password is not None:
        settings["sasl.mechanism"] = output.mechanism or "SCRAM-SHA-512"
        settings["sasl.username"] = output.username
        settings["sasl.password"] = output.password.reveal(password_in)
    if output.ca_path is not None:
        settings["ssl.ca.location"] = str(output.ca_path)
    return StreamSink(output.topic, settings)
