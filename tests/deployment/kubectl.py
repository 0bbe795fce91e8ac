"""The `kubectl` of controllers.py. It answers `exec` and `logs` for a kubelet, and passes on the rest."""

import argparse
import json
import os
import sys
from pathlib import Path


def main(directory, real, *words):
    own, command = (
        (words[: words.index("--")], words[words.index("--") + 1 :]) if "--" in words else (words, ())
    )
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("-n", "--namespace", default="default")
    parser.add_argument("-i", "--stdin", action="store_true")
    parser.add_argument("-t", "--tty", action="store_true")
    if not {"exec", "logs"} & set(own):
        os.execv(real, [real, *words])
    options, (verb, pod, *_) = parser.parse_known_args(own)
    name = pod.removeprefix("pod/") if not pod.startswith("job/") else f"{pod.removeprefix('job/')}-*"
    kind = "entry" if verb == "exec" else "log"
    files = sorted(Path(directory).glob(f"{options.namespace}.{name}.{kind}"), key=os.path.getmtime)
    if not files:
        sys.exit(f"error: {pod} has no running container")
    if verb == "logs":
        print(files[-1].read_text(), end="")
        return
    if not options.stdin:
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    entry = json.loads(files[-1].read_text())
    os.execv(entry[0], [*entry, *command])


if __name__ == "__main__":
    main(*sys.argv[1:])
