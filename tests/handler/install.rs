//! Installs the release files outside the checkout, and runs the commands that `botmesh new` prints.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

use support::api::Api;
use support::cluster::Arena;
use support::demo::Demo;
use support::ports::free_ports;
use support::programs::have;

/// Compiles the Rust template and runs its test. `cluster/release-check.sh` builds it as a project.
#[path = "../../src/cli/new/templates/rust/main.rs"]
#[allow(dead_code, reason = "its `main` is not called")]
mod rust_template;

const CHECKOUT: &str = env!("CARGO_MANIFEST_DIR");
const BINARY: &str = env!("CARGO_BIN_EXE_botmesh");
/// The limit for a build, an installation or a start on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(300);

/// A user's empty home directory, without access to a registry.
struct Home(tempfile::TempDir);

impl Home {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(self.0.path());
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("BOTMESH_")) {
            shell.env_remove(name);
        }
        shell.env_remove("PYTHONPATH").env_remove("VIRTUAL_ENV");
        shell.env("PIP_NO_INDEX", "1").env("PIP_FIND_LINKS", python_dependencies());
        shell.env("npm_config_offline", "true").env("npm_config_cache", self.path(".npm"));
        shell.env("CHECKOUT", CHECKOUT).env("BINARY", BINARY);
        shell.stdin(Stdio::null()).kill_on_drop(true);
        shell
    }

    async fn try_run(&self, script: &str) -> Output {
        let output = tokio::time::timeout(TIMEOUT, self.shell(script).output()).await;
        output.unwrap_or_else(|_| panic!("`{script}` timed out")).unwrap()
    }

    /// Runs a script that must succeed, and returns its output.
    async fn run(&self, script: &str) -> String {
        let Output { status, stdout, stderr } = self.try_run(script).await;
        let (stdout, stderr) =
            (String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap());
        assert!(status.success(), "`{script}` failed:\n{stdout}{stderr}");
        stdout
    }

    /// Builds one release file around the binary under test, and checks its checksum.
    async fn build(&self, kind: &str) {
        self.run(&format!(
            r#""$CHECKOUT/cluster/build-release" {kind} --binary "$BINARY" --compression 0 --out ."#
        ))
        .await;
        self.run("sha256sum --check --strict SHA256SUMS").await;
    }

    /// Runs the command `new` and then the commands that it printed, each time after `environment`.
    async fn follow(&self, environment: &str, new: &str) {
        let printed = self.run(&format!("{environment}\n{new}")).await;
        assert!(!printed.contains(CHECKOUT), "{printed}");
        let commands: Vec<&str> =
            printed.lines().filter_map(|line| line.strip_prefix("  ")).collect();
        let (up, before) = commands.split_last().unwrap();
        // `sh -e` ignores a failure on the left of `&&`.
        let before = before.join(" || exit\n");
        self.expect_echo(&format!("{environment}\n{before}"), up).await;
    }

    /// Runs `setup` and then the command `up`, and checks that the cluster echoes a message.
    async fn expect_echo(&self, setup: &str, up: &str) {
        let (public, cluster) = (free_ports(3), free_ports(3));
        let ports =
            format!("BOTMESH_PUBLIC=127.0.0.1:{public} BOTMESH_CLUSTER=127.0.0.1:{cluster}");
        let script = format!("{setup}\nexport {ports}\nexec {up}");
        let mut child = self.shell(&script).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let ready = async {
            while let Some(line) = lines.next_line().await.unwrap() {
                println!("{line}");
                if line == "ready" {
                    return;
                }
            }
            panic!("this script ended before `ready`:\n{script}");
        };
        tokio::time::timeout(TIMEOUT, ready).await.expect("`up` prints `ready`");

        let demo = Demo::new(Api::new(vec![format!("http://127.0.0.1:{public}")], ""));
        demo.post(0, "m1", "ann", "hello").await;
        assert_eq!(demo.answer_to(0, "m1", "ann", TIMEOUT).await.text, "You said: hello");

        let pid = Pid::from_raw(child.id().unwrap().cast_signed()).unwrap();
        kill_process(pid, Signal::TERM).unwrap();
        let status = tokio::time::timeout(TIMEOUT, child.wait()).await.expect("`up` stops");
        assert!(status.unwrap().success());
    }
}

/// Returns the directory into which `tests/install` downloads the Python SDK's dependencies.
fn python_dependencies() -> PathBuf {
    let target = std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    Path::new(CHECKOUT).join(target).join("wheels")
}

/// Returns whether the tools of `cluster/build-release` are installed, and reports a skip if not.
async fn has_tools(home: &Home) -> bool {
    let check = "python3 -c 'import ensurepip, tomllib'; npm --version; tsc --version; readelf -v";
    let found = home.try_run(check).await.status.success() && python_dependencies().is_dir();
    if !found {
        println!(
            "SKIPPED: Python 3.11, the SDK's dependencies, npm, tsc or binutils is not installed"
        );
    }
    found
}

/// Checks the license files in the directory that `pattern` matches.
async fn expect_licenses(home: &Home, pattern: &str) {
    let script = format!(
        "cd {pattern}; test -s LICENSE-MIT; test -s LICENSE-APACHE; cat THIRD-PARTY-LICENSES"
    );
    let notices = home.run(&script).await;
    assert!(notices.contains("\nopenraft ") && notices.contains("Permission is hereby granted"));
    assert!(!notices.contains("\nproptest ") && !notices.contains("\nwhatsapp-rust "));
}

#[tokio::test(flavor = "multi_thread")]
async fn hi1_a_python_bot_answers_after_installing_only_the_wheel() {
    let (_arena, home) = (Arena::enter().await, Home::new());
    if !has_tools(&home).await {
        return;
    }
    home.build("wheel").await;
    let readme = fs::read_to_string(Path::new(CHECKOUT).join("README.md")).unwrap();
    let block = |language: &str| {
        let (_, rest) = readme.split_once(&format!("```{language}\n")).unwrap();
        rest.split_once("\n```").unwrap().0
    };
    fs::write(home.path("bot.py"), block("python")).unwrap();
    let (install, up) = block("sh").rsplit_once('\n').unwrap();
    home.expect_echo(install, up).await;

    // The tag must name the newest glibc version that the binary needs.
    let newest =
        r#"objdump -p "$BINARY" | sed -n 's/.* GLIBC_2\.\([0-9]*\).*/\1/p' | sort -n | tail -1"#;
    home.run(&format!("ls botmesh_client-*-py3-none-manylinux_2_$({newest})_$(uname -m).whl"))
        .await;
    expect_licenses(&home, ".venv/lib/*/site-packages/botmesh_client-*.dist-info/licenses").await;

    // The environment is not active here, so the printed commands have to activate it.
    home.follow("", r#".venv/bin/botmesh new "Ann's bot" --lang python"#).await;
    home.run(".venv/bin/botmesh new other --lang typescript; tar -tf other/vendor/*.tgz package/dist/index.js")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hi2_a_typescript_bot_answers_after_installing_only_the_npm_package() {
    let (_arena, home) = (Arena::enter().await, Home::new());
    if !has_tools(&home).await {
        return;
    }
    home.build("npm").await;
    home.run("npm install --global --prefix ./npm ./botmesh-client-*.tgz").await;
    expect_licenses(&home, "npm/lib/node_modules/botmesh-client").await;
    home.follow(r#"PATH="$PWD/npm/bin:$PATH""#, "botmesh new 'my bot' --lang typescript").await;
    assert!(!fs::read_to_string(home.path("my bot/package.json")).unwrap().contains(CHECKOUT));
}

#[tokio::test]
async fn hi3_new_never_replaces_a_file_and_writes_nothing_if_it_fails() {
    let home = Home::new();
    home.run("mkdir used link; echo mine >used/botmesh.toml; ln -s ../elsewhere link/.gitignore; touch file").await;
    let before = home.run("find . | sort").await;
    for (arguments, code, cause) in [
        ("used --lang python", 2, "used/botmesh.toml already exists"),
        ("link --lang rust", 2, "link/.gitignore already exists"),
        ("file --lang typescript", 1, "cannot create file/package.json"),
        ("'' --lang rust", 2, "invalid project name"),
        ("bot --lang go", 2, "rust, python, typescript"),
        ("bot --lang rust --sdk used", 2, "it is not the Botmesh library"),
        ("bot --lang python --sdk botmesh", 2, "botmesh_client-*.whl"),
    ] {
        let output = home.try_run(&format!(r#""$BINARY" new {arguments}"#)).await;
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(code) && error.contains(cause),
            "{arguments}: {error}"
        );
    }
    assert_eq!(home.run("find . | sort").await, before);
    assert_eq!(home.run("cat used/botmesh.toml").await, "mine\n");
}

#[tokio::test]
async fn hi4_new_uses_the_checkout_that_the_binary_was_built_from() {
    if !have(&["git"]) {
        return;
    }
    let home = Home::new();
    home.run(r#"mkdir "Pizza Bot"; cd "Pizza Bot"; "$BINARY" new . --lang rust"#).await;
    let package =
        home.run("cd Pizza*; cargo metadata --offline --no-deps --format-version 1").await;
    let package = &serde_json::from_str::<serde_json::Value>(&package).unwrap()["packages"][0];
    assert_eq!(package["name"], "pizza-bot");
    let library = &package["dependencies"][0];
    assert_eq!(library["name"], "botmesh");
    assert!(Path::new(library["path"].as_str().unwrap()).join("src/cli/new").is_dir(), "{library}");

    home.run(
        "cd Pizza*; git init -q; git check-ignore .botmesh/secret; git check-ignore telegram-token",
    )
    .await;
}
