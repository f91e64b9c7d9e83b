#!/usr/bin/env bash
# Puts trialnet on the PATH of a job's later steps.
#
# `find` uses an installed trialnet, a release, or the build of this source that `publish` has uploaded. Without any, it
# sets the output `cache-key`, and the action restores $RUNNER_TEMP/trialnet-build/bin from the cache or calls `build`.
# The cache is the last resort, because an entry that one pull request saves is invisible to all others.
set -euo pipefail
source_dir=$(cd "$(dirname "$0")/../.." && pwd)
build_dir=$RUNNER_TEMP/trialnet-build
# The prerelease that holds the published builds, and how many of them it keeps. GitHub allows 1000 files.
builds=builds
max_builds=900
# Elsewhere, the user's repository could configure cargo.
cd "$RUNNER_TEMP"

find_trialnet() {
  command -v trialnet && return
  local release=${VERSION:-}
  if [ -z "$release" ] && [ -n "${ACTION_REF:-}" ] && gh release view "$ACTION_REF" >/dev/null 2>&1; then
    release=$ACTION_REF
  fi
  if [ -n "$release" ]; then
    download "$release"
    return
  fi
  local hash
  hash=$(hash_source)
  if gh release download $builds --pattern "$(platform)-$hash.tar.gz" --clobber 2>/dev/null; then
    unpack "$(platform)-$hash.tar.gz"
    return
  fi
  # The binary depends on the C library of the runner's image.
  echo "cache-key=trialnet-${ImageOS:-$RUNNER_OS}-$RUNNER_ARCH-$hash" >>"$GITHUB_OUTPUT"
  echo "$build_dir/bin" >>"$GITHUB_PATH"
}

platform() {
  echo "trialnet-$(uname -sm | tr 'LD ' 'ld-' | sed 's/x86_64/amd64/; s/aarch/arm/')"
}

download() {
  local archive
  archive=$(platform).tar.gz
  gh release download "$1" --pattern "$archive" --pattern checksums.txt --clobber
  grep "$archive" checksums.txt | shasum --algorithm 256 --check
  unpack "$archive"
}

unpack() {
  tar -xzf "$1"
  echo "$PWD/trialnet" >>"$GITHUB_PATH"
}

# An action's checkout has no commit ID, and a branch moves.
hash_source() (
  cd "$source_dir"
  files=$(find Cargo.toml Cargo.lock src -type f | LC_ALL=C sort)
  { echo "$files" && git hash-object --no-filters --stdin-paths <<<"$files"; } | git hash-object --stdin
)

# Builds for the host, or for the target in the argument.
build() {
  # The job's default toolchain is the user's, and may be older.
  local toolchain target=${1:-}
  toolchain=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' "$source_dir/Cargo.toml")
  rustup toolchain install "$toolchain" --profile minimal --no-self-update ${target:+--target "$target"}
  rustup run "$toolchain" cargo install --locked --path "$source_dir" \
    --root "$build_dir" --target-dir "$build_dir/target" ${target:+--target "$target"}
  rm -r "$build_dir/target"
}

# The build is static, so it runs on any Linux runner.
publish() {
  local archive old
  archive=$(platform)-$(hash_source).tar.gz
  build "$(uname -m)-unknown-linux-musl"
  mv "$build_dir/bin" trialnet
  tar -czf "$archive" trialnet
  # The release may exist, and another job may be creating it.
  gh release create $builds --prerelease --title "Builds of main" --notes "The GitHub action downloads these." || true
  gh release upload $builds "$archive" --clobber
  for old in $(gh release view $builds --json assets --jq ".assets | sort_by(.createdAt) | .[:-$max_builds][].name"); do
    gh release delete-asset $builds "$old" --yes || true
  done
}

case ${1:-} in
  find) find_trialnet ;;
  build) build ;;
  publish) publish ;;
  *) echo "usage: install.sh find|build|publish" >&2 && exit 2 ;;
esac
