"""AWS with a role to assume, as a test scripts it."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import parse_qsl

from tests.shipped.kms import ACCOUNT, ScriptedKms
from tests.shipped.scripted import Request

ROLE = f"arn:aws:iam::{ACCOUNT}:role/broker"

ROLE_SECRET = "secret-access-key-of-the-role"


class ScriptedAws(ScriptedKms):
    """KMS and the token service at one address."""

    lifetime = timedelta(hours=1)

    def parse(self, content: bytes) -> dict[str, Any]:
        if content.startswith(b"{"):
            return super().parse(content)
        return dict(parse_qsl(content.decode()))

    def operation(self, request: Request) -> str:
        return str(request.body.get("Action", super().operation(request)))

    def answer(self, request: Request) -> tuple[int, object]:
        if "Action" not in request.body:
            return super().answer(request)
        ends = (datetime.now(UTC) + self.lifetime).strftime("%Y-%m-%dT%H:%M:%SZ")
        number = len(self.asked("AssumeRole"))
        return 200, (
            '<AssumeRoleResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><AssumeRoleResult>'
            f"<Credentials><AccessKeyId>ASIAROLE{number}</AccessKeyId>"
            f"<SecretAccessKey>{ROLE_SECRET}</SecretAccessKey>"
            f"<SessionToken>session-{number}</SessionToken><Expiration>{ends}</Expiration></Credentials>"
            "</AssumeRoleResult></AssumeRoleResponse>"
        ).encode()
