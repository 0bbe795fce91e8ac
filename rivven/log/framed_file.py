"""Small files that are replaced atomically and carry a checksum, such as checkpoints and leader epochs.

The code is in `rivven_keys.framed_file`, because the key store uses it too. This module only re-exports it.
"""

from rivven_keys.framed_file import *  # noqa: F403
