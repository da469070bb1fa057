//! Runs a copy of `tests/run` on a fake machine, whose package managers only record their calls.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;

use super::root;

/// The only real programs on the fake machine's `PATH`.
const UTILITIES: &str =
    "awk bash cat comm dirname env grep ln mkdir nproc realpath rm sed sort touch xargs";

/// The machine lacks nextest, already runs ssh, and gets Dovecot from `apt-get`.
const FAKE: &str = r#"#!/bin/sh
echo "${0##*/} $*" >>calls
case "${0##*/} $*" in
  "sudo "*) exec "$@" ;;
  "apt-get install "*) echo "installed dovecot" >>packages; test ! -e apt-fails ;;
  "dpkg-query --show "*) cat packages ;;
  "dpkg-query --listfiles "*) shift; printf '/lib/systemd/system/%s.service\n' "$@" ;;
  "cargo nextest show-config "*) exit 101 ;;
  "cargo nextest run "*)
    mkdir -p target/nextest/default
    printf '<testcase name="page" classname="bot">\nSKIPPED: chromium is not installed\n' \
      >target/nextest/default/junit.xml ;;
esac
"#;

struct Machine(tempfile::TempDir);

struct Run {
    passed: bool,
    output: String,
    calls: String,
}

impl Machine {
    fn new() -> Self {
        let machine = Self(tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
        let dir = machine.0.path();
        fs::create_dir_all(dir.join("tests/support")).unwrap();
        for script in ["tests/run", "tests/install", "tests/support/cargo.sh"] {
            symlink(root().join(script), dir.join(script)).unwrap();
        }
        let (bin, path) = (dir.join("bin"), std::env::var("PATH").unwrap());
        fs::create_dir(&bin).unwrap();
        for name in UTILITIES.split(' ') {
            let mut candidates = path.split(':').map(|dir| Path::new(dir).join(name));
            symlink(candidates.find(|file| file.exists()).unwrap(), bin.join(name)).unwrap();
        }
        for name in ["apt-get", "cargo", "dpkg-query", "sudo", "systemctl"] {
            fs::write(bin.join(name), FAKE).unwrap();
            fs::set_permissions(bin.join(name), fs::Permissions::from_mode(0o755)).unwrap();
        }
        fs::write(dir.join("packages"), "installed ssh\n").unwrap();
        machine
    }

    fn run(&self, arguments: &[&str]) -> Run {
        let dir = self.0.path();
        let mut command = Command::new(dir.join("tests/run"));
        command.args(arguments).env_clear().env("PATH", dir.join("bin"));
        let done = command.output().unwrap();
        Run {
            passed: done.status.success(),
            output: String::from_utf8([done.stdout, done.stderr].concat()).unwrap(),
            calls: fs::read_to_string(dir.join("calls")).unwrap(),
        }
    }
}

#[test]
fn a_fresh_machine_passes_and_gets_programs_only_in_the_target_directory() {
    let machine = Machine::new();
    let Run { passed, output, calls } = machine.run(&[]);
    assert!(passed && output.contains("pass --system-packages"), "{output}");
    assert!(output.contains("bot page: chromium is not installed"), "{output}");
    assert!(calls.lines().all(|call| call.starts_with("cargo ")), "{calls}");
    let tools = machine.0.path().canonicalize().unwrap().join("target/tools");
    assert!(calls.contains(&format!("--root {} cargo-nextest", tools.display())), "{calls}");
}

#[test]
fn a_strict_run_fails_instead_of_installing_system_packages() {
    let Run { passed, output, calls } = Machine::new().run(&["--strict"]);
    assert!(!passed && !calls.contains("apt-get"), "{output}{calls}");
}

#[test]
fn new_services_stay_stopped_and_disabled_even_if_the_installation_fails() {
    for fails in [false, true] {
        let machine = Machine::new();
        if fails {
            fs::write(machine.0.path().join("apt-fails"), "").unwrap();
        }
        let Run { output, calls, .. } = machine.run(&["--system-packages"]);
        assert_eq!(output.contains("could not install these Debian"), fails, "{output}");
        let systemctl: Vec<_> =
            calls.lines().filter(|call| call.starts_with("systemctl")).collect();
        assert_eq!(systemctl, ["systemctl disable dovecot.service"]);
        let (first, _) = calls.split_once("DPkg::Path=").unwrap().1.split_once(':').unwrap();
        for starter in ["invoke-rc.d", "deb-systemd-invoke"] {
            let replacement = fs::read_link(Path::new(first).join(starter)).unwrap();
            assert_eq!(replacement, Path::new("/bin/true"));
        }
    }
}
