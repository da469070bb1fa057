#!/usr/bin/env bash
# Runs the cluster nemesis and then the handler nemesis, each for as long as requested:
# three real processes under load, one fault after another.
#
#   cluster/soak.sh --minutes 60 [--seed 7] [--debug] [--nemesis-only | --handlers-only]
#
# It first runs the long tests of the `soak` profile, the simulation with 500 seeds, and the property tests
# with inputs from the seed. `--nemesis-only` runs only the cluster nemesis, and `--handlers-only` only the other.
# The seed also determines the order of the faults, and a failed run prints it. Faults that need root or
# libfaketime are listed and left out if the machine lacks them. The nodes are a release build, or
# with `--debug` the build that the tests use. Writes only to the target directory.
# Set TEST_PAYMENTS=off to run without the payment workload.
set -euo pipefail
cd "$(dirname "$0")/.."
source tests/support/cargo.sh

usage() {
  echo "usage: cluster/soak.sh --minutes N [--seed S] [--debug] [--nemesis-only | --handlers-only]" >&2
  exit 2
}

minutes="" seed="$(date +%s)" release=1 only=""
while (($#)); do
  case "$1" in
    --minutes) minutes="${2:-}"; shift 2 || usage ;;
    --seed) seed="${2:-}"; shift 2 || usage ;;
    --debug) release=0; shift ;;
    --nemesis-only) only=cluster; shift ;;
    --handlers-only) only=handler; shift ;;
    *) usage ;;
  esac
done
[[ "$minutes" =~ ^[0-9]+([.][0-9]+)?$ && "$seed" =~ ^[0-9]+$ ]] || usage

nemesis=nemesis::b1_e2_g1_k6_the_group_keeps_its_word_whatever_fails
handler_nemesis=nemesis::g3_python_handlers_answer_once_and_in_order_under_faults
if [[ -z "$only" ]]; then
  tests/run --profile soak -E "not (test(=$nemesis) | test(=$handler_nemesis))"
  BOTMESH_SEEDS=500 cargo test --locked --test cluster -- sim::i3_
  PROPTEST_RNG_SEED="$seed" cargo test --locked --lib
  TEST_CHANGES_SEED="$seed" TEST_CHANGES_CASES=10000 cargo test --locked --test handler -- generated_rust
  TEST_CHANGES_SEED="$seed" TEST_CHANGES_CASES=200 cargo test --locked --test handler -- generated_python generated_typescript
  TEST_CHECKED_ANSWERS=1000 cargo test --locked --test handler -- ch2_python
fi

export TEST_SOAK_MINUTES="$minutes" TEST_SEED="$seed"
optimized=$(realpath -m "${CARGO_TARGET_DIR:-target}/release")

if [[ "$only" != handler ]]; then
  if ((release)); then
    cargo build --locked --release --package poisonous --example poisonous
    export TEST_BOTMESH_BINARY="$optimized/examples/poisonous"
  else
    cargo build --locked --example poisonous
  fi
  backdate_generated_file
  cargo test --locked --test cluster -- --exact --nocapture "$nemesis"
fi

if [[ "$only" != cluster ]]; then
  tests/support/venv uvicorn tests/support/uvicorn.txt
  if ((release)); then
    cargo build --locked --release --features telegram
    export TEST_BOTMESH_BINARY="$optimized/botmesh"
  fi
  backdate_generated_file
  cargo test --locked --test handler -- --exact --nocapture "$handler_nemesis"
fi
