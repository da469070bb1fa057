# Shared by the scripts that build the tests.

# tests/install puts cargo-nextest here if the machine lacks it.
PATH="$(realpath -m "${CARGO_TARGET_DIR:-target}")/tools/bin:$PATH"

# The build script of `waproto` watches a file that it writes itself. After a first build, cargo would therefore
# compile that crate, the library and every test a second time.
backdate_generated_file() {
  touch -c -t 200001010000 "${CARGO_TARGET_DIR:-target}"/debug/build/waproto-*/out/whatsapp.local.desc
}
