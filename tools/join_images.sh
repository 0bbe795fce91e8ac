#!/bin/sh
# Joins what `docker save` wrote on x86-64 and on ARM into one image, as an OCI archive. It needs buildah, and no registry.
# From version 25 on, Docker saves an OCI archive too. Read as `docker-archive`, it would be converted and lose its health check.
set -eu
[ $# = 4 ] || { echo "usage: $0 OUTPUT NAME:TAG X86_64.tar AARCH64.tar" >&2; exit 2; }
store=$(mktemp -d)
trap 'rm -rf "$store"' EXIT
manifest() {
    buildah --root "$store/images" --runroot "$store/run" --storage-driver vfs manifest "$@"
}
manifest create localhost/joined >/dev/null
manifest add localhost/joined "oci-archive:$3" >/dev/null
manifest add localhost/joined "oci-archive:$4" >/dev/null
machines=$(manifest inspect localhost/joined | jq -r '[.manifests[].platform.architecture] | join(" and ")')
[ "$machines" = "amd64 and arm64" ] || { echo "rivven: the images are for $machines, not amd64 and arm64" >&2; exit 1; }
manifest push --quiet --all --format oci localhost/joined "oci-archive:$1:$2"
