"""The runner's own login, which follows a rotation of its secret."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from rivven_client.failures import ClientFailed
from rivven_client.profile import Profile, ProfileError


class RunnerLogin:
    """The profile with which the runner and its sources log in. Any thread may use it."""

    def __init__(self, profile: Profile, read_profile: Callable[[], Profile]) -> None:
        self._read_profile = read_profile
        self.profile = profile

    def read_again(self) -> Profile:
        """Returns the profile as its files have it now. Call it after any failed request: the broker delays
        its refusal of a login, so an old secret may also end in a time-out.

        The last profile stays if the files are being written, or name another cluster or namespace by now:
        somebody who switches the default profile must not redirect a source.
        """
        with suppress(ClientFailed, ProfileError):
            if _destination(found := self._read_profile()) == _destination(self.profile):
                self.profile = found
        return self.profile


def _destination(profile: Profile) -> tuple[str, ...]:
    return profile.name, profile.servers, profile.admin_url, profile.named_realm
