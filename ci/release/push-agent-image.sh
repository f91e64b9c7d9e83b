#!/usr/bin/env bash
# Pushes the agent's image for x86-64 and arm64 under one name. Needs docker, and an unpacked release on PATH.
# Further arguments, such as --insecure, go to `docker manifest`.
set -euo pipefail
image=${1:?usage: push-agent-image.sh REGISTRY/NAME:TAG}
dir=$(mktemp -d)
trap 'rm -r "$dir"' EXIT

for arch in amd64 arm64; do
  trialnet image --arch "$arch" --name "$image-$arch" --output "$dir/$arch.tar" >/dev/null
  docker load --input "$dir/$arch.tar"
  docker push "$image-$arch"
done
docker manifest create "${@:2}" "$image" "$image-amd64" "$image-arm64"
docker manifest push --purge "${@:2}" "$image"
