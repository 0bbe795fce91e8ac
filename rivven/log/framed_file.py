"""Small files that are replaced atomically and detect damage. The key store uses them too."""

from rivven_keys.framed_file import *  # noqa: F403
