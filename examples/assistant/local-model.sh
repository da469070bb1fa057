#!/usr/bin/env bash
# Runs a command while llama.cpp serves a very small language model, SmolLM2-135M-Instruct, on this machine:
#
#   examples/assistant/local-model.sh cargo run -p examples --example assistant -- chat
#
# The command receives the server's address in MODEL_URL. The first run needs micromamba and python3, and installs
# about 1.5 GB into MODEL_DIR (default: target/local-model) and the Hugging Face cache.
# MODEL_PORT (default: 8080) and MODEL_THREADS (default: 1) configure the server.
set -euo pipefail
(($#)) || { echo "usage: $0 COMMAND [ARGUMENT...]" >&2; exit 2; }
here=$(dirname "$(realpath "$0")")
dir=$(realpath -m "${MODEL_DIR:-$here/../../target/local-model}")
port=${MODEL_PORT:-8080}
mkdir -p "$dir"

[[ -x $dir/llama/bin/llama-server ]] || micromamba create -y -p "$dir/llama" -c conda-forge llama.cpp
if [[ ! -f $dir/model.gguf ]]; then
  python3 -m venv "$dir/venv"
  "$dir/venv/bin/pip" install --quiet gguf huggingface_hub numpy
  "$dir/venv/bin/python" "$here/to_gguf.py" "$dir/model.part"
  mv "$dir/model.part" "$dir/model.gguf"
fi

"$dir/llama/bin/llama-server" --model "$dir/model.gguf" --host 127.0.0.1 --port "$port" \
  --threads "${MODEL_THREADS:-1}" --ctx-size 4096 --n-predict 200 >"$dir/server.log" 2>&1 &
server=$!
trap 'kill "$server" 2>/dev/null && wait "$server"' EXIT
until grep -q 'server is listening' "$dir/server.log"; do
  kill -0 "$server" 2>/dev/null || { tail "$dir/server.log" >&2; exit 1; }
  sleep 0.2
done
MODEL_URL=http://127.0.0.1:$port/v1 "$@"
