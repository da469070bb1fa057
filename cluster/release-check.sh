#!/usr/bin/env bash
# Checks that need extra builds, and are therefore not part of .ci/run. Run them before a release.
#
#   cluster/release-check.sh [CHECK...]     # default: all
#
# defaults The library and the binary type-check with the default features, and without the features that
#          the tests enable in dependencies.
# tests    The tests of the `release` profile pass: benchmarks, containers and the release files.
# package  Both crates from `cargo package` build, and contain no tests. The project that
#          `botmesh new --lang rust` writes depends on those packages, passes its test, and runs `up`.
# fresh    A new crate without our lock file depends on the last commit through a git URL. It resolves
#          the tested openraft, and runs the README's bot with `up`. The examples of the last release
#          still compile.
# rustdoc  The packages' API documentation builds as on docs.rs, without warnings such as broken links.
# python   `pip install clients/python` installs the SDK without a binary.
# macos    The library and the binary type-check for Apple silicon. Needs micromamba, which installs the
#          toolchain.
# upgrade  A cluster of each released binary is upgraded node by node under load. From protocol
#          version 8 on, it is also rolled back before the upgrade is finalized.
#
# Needs the git history, and writes only to the target directory and to Docker images named botmesh-*.
# `up` listens on three consecutive ports from each of PUBLIC_PORT and CLUSTER_PORT (default: 18101 and 19101).
set -euo pipefail
cd "$(dirname "$0")/.."

CHECKS=(defaults tests package fresh rustdoc python macos upgrade)
RELEASES=(d375bf3 bd37f2d a1935f8)
repo=$PWD
work=$(realpath -m "${CARGO_TARGET_DIR:-target}/release-check")
shared="$work/target"
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
# The features for docs.rs. All builds in $shared use them, so that they need the same dependencies.
features=$(sed -n 's/^features = \[\(.*\)\]/\1/p' Cargo.toml | tr -d '" ')

# Runs cargo in the shared target directory, without optimization or debug information. The overrides
# also apply to our own manifest, which would otherwise compile the dependencies with other settings.
shared_cargo() {
  CARGO_TARGET_DIR="$shared" CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false CFLAGS="" RUSTC_WORKSPACE_WRAPPER="" \
    cargo --quiet \
    --config 'profile.dev.opt-level=0' \
    --config 'profile.dev.package."*".opt-level=0' \
    --config 'profile.dev.package."*".codegen-units=1' \
    --config 'profile.dev.package."*".debug-assertions=false' \
    --config=profile.dev.package.{botmesh,botmesh-cluster}.codegen-units=16 \
    --config 'profile.dev.package.argon2.opt-level=3' \
    --config 'profile.dev.package.argon2.overflow-checks=false' \
    --config=profile.dev.package.{clap_builder,openraft,tokio}.debug-assertions=true "$@"
}

fail() {
  echo "FAILED: $*" >&2
  exit 1
}

# Unpacks a release, once.
unpack() {
  [[ -d "$work/$1" ]] && return
  mkdir -p "$work/$1.partial"
  git archive "$1" | tar -x -m -C "$work/$1.partial"
  mv "$work/$1.partial" "$work/$1"
}

# Packages both crates, and unpacks them into $work/crate. If the packages are unchanged, the
# files there stay as they are, so that cargo does not compile them again.
unpack_crate() {
  local files=("$shared"/package/{botmesh,botmesh-cluster}-"$version.crate")
  shared_cargo package --locked --allow-dirty --package botmesh-cluster --package botmesh --no-verify
  cat "${files[@]}" | cmp -s - "$work/unpacked.crate" && return
  rm -rf "$work/crate"
  mkdir -p "$work/crate/src/cluster"
  tar -x -z -m -f "${files[0]}" -C "$work/crate" --strip-components 1
  tar -x -z -m -f "${files[1]}" -C "$work/crate/src/cluster" --strip-components 1
  # This version of botmesh-cluster is not in the registry yet.
  sed -i '/^\[dependencies.botmesh-cluster\]/a path = "src/cluster"' "$work/crate/Cargo.toml"
  (cd "$work/crate" && shared_cargo update --workspace)
  cat "${files[@]}" >"$work/unpacked.crate"
}

# Prints the openraft crates of a lock file with their versions.
openraft_versions() {
  grep -A1 '^name = "openraft' "$1" | grep -v '^--' | paste - -
}

# Runs a bot's `up` in the current directory, and checks that the cluster echoes a message.
answers_under_up() (
  local public="127.0.0.1:${PUBLIC_PORT:-18101}" deadline=$((SECONDS + 180))
  : >up.log
  "$@" up --public "$public" --cluster "127.0.0.1:${CLUSTER_PORT:-19101}" >up.log 2>&1 &
  pid=$!
  trap 'kill "$pid" 2>/dev/null; wait' EXIT
  until grep -qx ready up.log; do
    kill -0 "$pid" && ((SECONDS < deadline)) || fail "up did not get ready: $(cat up.log)"
    sleep 0.2
  done
  curl -fsS -o /dev/null -H 'content-type: application/json' \
    -d '{"id": "m1", "chat": "ann", "text": "hello"}' "http://$public/webhooks/webchat"
  # The event stream does not end by itself.
  until grep -q 'You said: hello' <<<"$(curl -s --max-time 1 "http://$public/webchat/events?chat=ann")"; do
    ((SECONDS < deadline)) || fail "the bot did not answer: $(cat up.log)"
    sleep 0.2
  done
)

defaults() {
  shared_cargo check --locked --package botmesh
}

tests() {
  tests/run --strict --profile release
}

package() {
  unpack_crate
  local extra
  extra=$(find "$work/crate" -name tests -o -name tests.rs -o -name '*_tests.rs' -o -name benches)
  [[ -z "$extra" ]] || fail "the package contains tests or benchmarks: $extra"
  rm -rf "$work/my-bot"
  (cd "$work/crate" && shared_cargo build --locked --features "$features")
  "$shared/debug/botmesh" new "$work/my-bot" --lang rust --sdk "$work/crate" >/dev/null
  (
    cd "$work/my-bot"
    shared_cargo test --features "botmesh/${features//,/,botmesh/}"
    shared_cargo build --features "botmesh/${features//,/,botmesh/}"
    answers_under_up "$shared/debug/my-bot" --config botmesh.toml
  )
}

fresh() {
  local crate="$work/fresh" release="${RELEASES[-1]}"
  rm -rf "$crate"
  mkdir -p "$crate/src" "$crate/examples"
  awk '/^```rust/ { inside = 1; next } /^```/ && inside { exit } inside' README.md >"$crate/src/main.rs"
  # The examples' dependencies enable no features beyond those of botmesh, or they would be compiled again.
  cat >"$crate/Cargo.toml" <<TOML
[workspace]

[package]
name = "fresh"
version = "0.0.0"
edition = "2024"

[dependencies]
axum = { version = "0.8", default-features = false }
botmesh = { git = "file://$repo", rev = "$(git rev-parse HEAD)", features = ["${features//,/\", \"}"] }
bytes = "1"
futures-util = { version = "0.3", default-features = false }
jiff = { version = "0.2", default-features = false }
reqwest = { version = "0.13", default-features = false }
serde = "1"
serde_json = "1"
tokio = "1"
TOML
  # tests/operator/released covers the API of older releases, and that of the slow-building WhatsApp Web client.
  unpack "$release"
  cp -r "$work/$release"/examples/{*.rs,*.png,assistant} "$crate/examples/"
  rm "$crate/examples/whatsapp_web.rs"
  (
    cd "$crate"
    shared_cargo build --bins --examples
    diff <(openraft_versions "$repo/Cargo.lock") <(openraft_versions Cargo.lock)
    grep -q 'You said: hello' <<<"$(echo hello | "$shared/debug/fresh" chat)"
    answers_under_up "$shared/debug/fresh"
  )
}

rustdoc() {
  unpack_crate
  (cd "$work/crate" && RUSTDOCFLAGS="-D warnings" shared_cargo doc --locked --no-deps --lib \
    --package botmesh --package botmesh-cluster --features "$features")
}

python() {
  rm -rf "$work/python"
  python3 -m venv "$work/python"
  # pip builds in the source directory.
  cp -r clients/python "$work/python/source"
  "$work/python/bin/pip" install --quiet --disable-pip-version-check "$work/python/source"
  "$work/python/bin/python" -I -c 'from botmesh import Bot, Mesh, testing'
}

macos() {
  local target=aarch64-apple-darwin rust=1.90 tools="$work/macos"
  if [[ ! -d "$tools/rust/lib/rustlib/$target" ]]; then
    command -v micromamba >/dev/null || fail "the macos check needs micromamba: see https://mamba.readthedocs.io"
    micromamba create --quiet --yes --prefix "$tools/rust" --channel conda-forge "rust=$rust" "rust-std-$target=$rust"
  fi
  # Zig compiles the C parts of ring and mimalloc, because it includes most macOS headers. It lacks
  # CommonCrypto, which mimalloc does not use for an old minimum version.
  python3 -m venv "$tools/zig"
  "$tools/zig/bin/pip" install --quiet --disable-pip-version-check ziglang==0.15.2
  cat >"$tools/cc" <<SCRIPT
#!/usr/bin/env bash
exec "$tools/zig/bin/python" -m ziglang cc -target aarch64-macos -DMAC_OS_X_VERSION_MIN_REQUIRED=1070 "\$@"
SCRIPT
  chmod +x "$tools/cc"
  # The default C flags name the target in a form that Zig rejects.
  PATH="$tools/rust/bin:$PATH" CRATE_CC_NO_DEFAULTS=1 CC_aarch64_apple_darwin="$tools/cc" \
    ZIG_GLOBAL_CACHE_DIR="$tools/cache" CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER=cc shared="$tools/target" \
    shared_cargo check --locked --package botmesh --target "$target" --features "$features"
}

upgrade() {
  local release binary
  for release in "${RELEASES[@]}"; do
    binary="$work/botmesh-$release"
    if [[ ! -x "$binary" ]]; then
      unpack "$release"
      # The releases share a target directory, so cargo must not take one for the other.
      touch "$work/$release"/src/{lib,main}.rs
      (cd "$work/$release" && CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false RUSTC_WORKSPACE_WRAPPER="" \
        cargo build --quiet --locked --bin botmesh --target-dir "$work/target-old" \
        --config 'profile.dev.package."*".codegen-units=1')
      cp "$work/target-old/debug/botmesh" "$binary"
    fi
    echo "upgrading from $release"
    TEST_RELEASED_BINARY="$binary" tests/run -E 'test(/m5_.*release/)'
  done
}

(($#)) || set -- "${CHECKS[@]}"
for check in "$@"; do
  if [[ " ${CHECKS[*]} " != *" $check "* ]]; then
    echo "unknown check \"$check\": use ${CHECKS[*]}" >&2
    exit 2
  fi
done
mkdir -p "$work"
for check in "$@"; do
  printf '\n== [%dm%02ds] %s\n' $((SECONDS / 60)) $((SECONDS % 60)) "$check"
  "$check"
done
printf '\nall passed\n'
