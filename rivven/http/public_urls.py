"""The URLs under which callers reach the Admin API through a proxy. Pure.

They come from the configuration alone. No header of a request adds an origin or a path to them.
"""

from __future__ import annotations

from collections.abc import MutableMapping, Sequence
from typing import Any, NamedTuple
from urllib.parse import urlsplit

_SCOPE_KEY = "rivven.public_urls"
_DEFAULT_PORTS = {"http": ":80", "https": ":443"}


class PublicUrl(NamedTuple):
    """`origin` is spelled as a browser sends it. `path` has no slash at its end, and may be empty."""

    origin: str
    path: str

    @classmethod
    def parse(cls, url: str) -> PublicUrl:
        parts = urlsplit(url)
        authority = parts.netloc.lower().removesuffix(_DEFAULT_PORTS[parts.scheme])
        return cls(f"{parts.scheme}://{authority}", parts.path.rstrip("/"))


def apply_public_urls(scope: MutableMapping[str, Any], urls: Sequence[PublicUrl]) -> None:
    """Note the URLs in a request's ASGI scope, and take their path off the request's, if the proxy has not.

    That is unambiguous, because the configuration refuses a path that begins like a route.
    """
    scope[_SCOPE_KEY] = urls
    for path in sorted((url.path for url in urls), key=len, reverse=True):
        if scope["raw_path"].startswith(f"{path}/".encode()):
            scope["raw_path"] = scope["raw_path"].removeprefix(path.encode())
            scope["path"] = scope["path"].removeprefix(path)
            return


def public_urls_in(scope: MutableMapping[str, Any]) -> Sequence[PublicUrl]:
    """Returns the public URLs of the port that a request has come to, with `admin.public_url` first."""
    urls: Sequence[PublicUrl] = scope.get(_SCOPE_KEY, ())
    return urls
