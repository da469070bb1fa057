#!/usr/bin/env bash
# Checks that need extra builds, and are therefore not part of .ci/run. Run them before a release.
#
#   cluster/release-check.sh [fresh] [package] [rustdoc] [upgrade]     # default: all
#
# fresh    A new crate without our lock file resolves the tested openraft and builds the README's bot.
#          The examples of the last release still compile against today's library.
# package  The crate can be packaged.
# rustdoc  The API documentation builds without warnings, such as broken links.
# upgrade  A cluster of each released binary is upgraded node by node under load.
#
# Needs the git history, and writes only to the target directory.
set -euo pipefail
cd "$(dirname "$0")/.."

RELEASES=(d375bf3 bd37f2d)
repo=$PWD
work=$(realpath -m "${CARGO_TARGET_DIR:-target}/release-check")

# Unpacks a release, once.
unpack() {
  [[ -d "$work/$1" ]] && return
  mkdir -p "$work/$1.partial"
  git archive "$1" | tar -x -m -C "$work/$1.partial"
  mv "$work/$1.partial" "$work/$1"
}

# Prints the openraft crates of a lock file with their versions.
openraft_versions() {
  grep -A1 '^name = "openraft' "$1" | grep -v '^--' | paste - -
}

fresh() {
  local crate="$work/fresh" release="${RELEASES[-1]}"
  rm -rf "$crate"
  mkdir -p "$crate/src" "$crate/examples"
  awk '/^```rust/ { inside = 1; next } /^```/ && inside { exit } inside' README.md >"$crate/src/main.rs"
  cat >"$crate/Cargo.toml" <<TOML
[workspace]

[package]
name = "fresh"
version = "0.0.0"
edition = "2024"

[dependencies]
axum = { version = "0.8", default-features = false, features = ["http1", "json", "tokio"] }
botmesh = { path = "$repo", features = ["discord", "email", "meta", "telegram", "test-util"] }
bytes = "1"
futures-util = "0.3"
jiff = { version = "0.2", features = ["serde"] }
reqwest = { version = "0.13", default-features = false, features = ["json", "stream"] }
serde = { version = "1", features = ["derive"] }
serde_json = "1"
tokio = { version = "1", features = ["full"] }

[profile.dev]
debug = false
TOML
  # tests/released covers the API of older releases, and that of the slow-building WhatsApp Web client.
  unpack "$release"
  cp "$work/$release"/examples/*.{rs,png} "$crate/examples/"
  rm "$crate/examples/whatsapp_web.rs"
  (
    cd "$crate"
    export CARGO_TARGET_DIR="$work/target-fresh"
    cargo build --quiet --bins --examples
    diff <(openraft_versions "$repo/Cargo.lock") <(openraft_versions Cargo.lock)
    grep -q 'You said: hello' <<<"$(echo hello | "$CARGO_TARGET_DIR/debug/fresh" chat)"
  )
}

package() {
  cargo package --quiet --locked --no-verify --allow-dirty --package botmesh
}

rustdoc() {
  RUSTDOCFLAGS="-D warnings" cargo doc --quiet --locked --no-deps --lib --package botmesh \
    --features discord,email,meta,telegram,test-util
}

upgrade() {
  local release binary
  for release in "${RELEASES[@]}"; do
    binary="$work/botmesh-$release"
    if [[ ! -x "$binary" ]]; then
      unpack "$release"
      # The releases share a target directory, so cargo must not take one for the other.
      touch "$work/$release"/src/{lib,main}.rs
      (cd "$work/$release" && CARGO_INCREMENTAL=0 cargo build --quiet --locked --bin botmesh --target-dir "$work/target-old")
      cp "$work/target-old/debug/botmesh" "$binary"
    fi
    echo "upgrading from $release"
    TEST_RELEASED_BINARY="$binary" cargo nextest run --locked -E 'test(/m5_.*release/)'
  done
}

(($#)) || set -- fresh package rustdoc upgrade
for check in "$@"; do
  case "$check" in
    fresh | package | rustdoc | upgrade)
      printf '\n== %s\n' "$check"
      "$check"
      ;;
    *)
      echo "unknown check \"$check\": use fresh, package, rustdoc or upgrade" >&2
      exit 2
      ;;
  esac
done
printf '\nall passed\n'
