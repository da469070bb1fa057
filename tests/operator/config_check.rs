//! `config check` agrees with `run`, changes nothing and prints no secret.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use serde_json::json;
use support::cluster::{Cluster, Options, example};

use crate::backups::{Exit, botmesh, names_in};

const CHECK: [&str; 4] = ["config", "check", "--config", "bot.toml"];
const ANY_PORTS: [&str; 2] = ["--public=127.0.0.1:0", "--cluster=127.0.0.1:0"];
const HANDLER_SECRET: &str = "whsec_aHVudGVyMmh1bnRlcjJodW50ZXIyaHVudGVyMg==";

fn error(exit: &Exit) -> (i32, Option<&str>) {
    (exit.code, exit.stderr.lines().find(|line| line.starts_with("error: ")))
}

fn configured(dir: &Path, case: &str, args: &[&str]) -> Exit {
    let mut command = Command::new(example("configured"));
    Exit::of(command.current_dir(dir).env("CASE", case).args(args).args(ANY_PORTS))
}

#[test]
fn bk8_check_rejects_what_run_rejects_with_the_same_error() {
    let tls = "tls_cert = 'short'\ntls_key = 'short'\ntls_ca = 'short'";
    let hook = "[providers.webchat]\nkind = 'webhook'";
    for (file, flags, cause) in [
        ("leese = '1s'", "--bootstrap", "did you mean `lease`"),
        ("backup_keep = 0", "--bootstrap", "`backup_keep`"),
        ("backup_dir = 's3://bucket'", "--bootstrap", "URLs are not supported"),
        ("", "--join=127.0.0.1:1", "cannot read the cluster secret"),
        ("secret_file = 'short'", "--bootstrap", "16 to 1024"),
        ("secret_file = 'secret'", "--name=n1", "does not belong to a cluster member"),
        (
            "secret_file = 'secret'\npeers = '127.0.0.1:1'",
            "--bootstrap-expect=1 --advertise=127.0.0.1:2",
            "own address",
        ),
        (tls, "--bootstrap", "short"),
        ("[providers.telegram]\ntoken_file = 'absent'", "--bootstrap", "absent"),
        (hook, "--bootstrap", "webchat"),
        ("chat_rate_limit = '120'", "--bootstrap", "`chat_rate_limit`"),
        ("webchat_identity_limit = '0/1h'", "--bootstrap", "`webchat_identity_limit`"),
        ("trusted_proxies = '10.0.0.0/33'", "--bootstrap", "`trusted_proxies`"),
        ("webchat_uploads_total = '1KiB'", "--bootstrap", "`webchat_uploads_total`"),
        ("webchat_uploads = '1GiB'", "--bootstrap", "`webchat_uploads`"),
        ("signal_token = 'a b'", "--bootstrap", "signal_token"),
        ("handler_url = 'http://127.0.0.1:1'\nhandler_secret = 'a'", "--bootstrap", "secret"),
        ("", "--bootstrap -- no-such-program", "cannot start the handler"),
        ("", "--bootstrap -- ./short", "Permission denied"),
        ("witness = true", "--bootstrap -- true", "a witness runs no handler"),
    ] {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        for (name, text) in [("bot.toml", file), ("secret", &"s".repeat(32)), ("short", "s")] {
            fs::write(dir.join(name), text).unwrap();
        }
        let exit = |args| Exit::of(botmesh(dir, args).args(ANY_PORTS).args(flags.split(' ')));
        let checked = exit(&CHECK[..]);
        assert!(checked.code == 2 && checked.stderr.contains(cause), "{file} {flags}: {checked:?}");
        assert_eq!(names_in(dir), ["bot.toml", "secret", "short"]);
        assert_eq!(error(&checked), error(&exit(&["run", "--config", "bot.toml"][..])));
    }
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("file"), "").unwrap();
    for (flag, code) in [("--cluster=0.0.0.0:9101", 2), ("--dir=file/data", 4)] {
        let exit = Exit::of(&mut botmesh(dir.path(), &["config", "check", "--bootstrap", flag]));
        assert_eq!(exit.code, code, "{exit:?}");
    }
}

#[test]
fn bk8_check_rejects_shared_ports_missing_interpreters_and_dangling_links() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    for (name, text) in [("gone.py", "#! /no/venv/python -u\n"), ("crlf.sh", "#!/bin/sh\r\n")] {
        fs::write(dir.join(name), text).unwrap();
        fs::set_permissions(dir.join(name), Permissions::from_mode(0o755)).unwrap();
    }
    symlink("unmounted/data", dir.join("link")).unwrap();
    let own = "--public=127.0.0.1:8101 --handler-url=http://127.0.0.1:8101";
    for (flags, code, cause) in [
        ("--public=127.0.0.1:9101", 3, "also the port of the public listener"),
        ("--public=0.0.0.0:9101", 3, "also the port of the public listener"),
        ("--public=127.0.0.2:9101", 0, ""),
        (&format!("{own} -- true"), 3, "also the port of the handler"),
        (own, 0, "this node's own listener"),
        ("-- ./gone.py", 2, r#"interpreter "/no/venv/python" does not exist"#),
        ("-- ./crlf.sh", 2, r#"interpreter "/bin/sh\r" does not exist"#),
        ("--dir=link", 4, "checking the data directory"),
    ] {
        let mut check = botmesh(dir, &["config", "check", "--bootstrap", "--secret-file=secret"]);
        let exit = Exit::of(check.args(flags.split(' ')));
        assert!(exit.code == code && exit.stderr.contains(cause), "{flags}: {exit:?}");
    }
}

#[test]
fn bk8_check_rejects_a_lock_file_that_the_user_cannot_write() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    fs::create_dir(dir.join("data")).unwrap();
    fs::write(dir.join("data/lock"), "").unwrap();
    // Another user may have no access to the target directory.
    let mut copy = Command::new("cp");
    assert!(copy.arg(env!("CARGO_BIN_EXE_botmesh")).arg(dir).status().unwrap().success());
    for (name, mode) in [(".", 0o755), ("data", 0o777), ("data/lock", 0o444)] {
        fs::set_permissions(dir.join(name), Permissions::from_mode(mode)).unwrap();
    }
    let mut check = Command::new(dir.join("botmesh"));
    check.current_dir(dir).args(["config", "check", "--bootstrap", "--dir=data"]);
    if rustix::process::geteuid().is_root() {
        check.uid(65_534);
    }
    let exit = Exit::of(&mut check);
    assert!(exit.code == 4 && exit.stderr.contains("opening the lock"), "{exit:?}");
}

#[test]
fn bk8_check_validates_a_users_program_and_shows_its_options() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let check = ["config", "check", "--bootstrap", "--json"];
    for case in ["app", "run"] {
        let settings = &configured(dir, case, &check).json()["settings"];
        assert_eq!(settings["step_timeout"], json!({ "value": "2s", "source": "program" }));
        assert_eq!(settings["turn_wait"], json!({ "value": "2m", "source": "default" }));
        assert!(settings["handler_url"].is_null() && names_in(dir).is_empty(), "{settings}");
    }
    for case in ["store", "page"] {
        let checked = configured(dir, case, &check);
        assert_eq!(checked.code, 2, "{checked:?}");
        assert_eq!(error(&checked), error(&configured(dir, case, &["run", "--bootstrap"])));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bk8_check_succeeds_next_to_the_running_node() {
    let mut cluster = Cluster::start(Options::nodes(1)).await;
    let (public, address) =
        (cluster.nodes[0].public.to_string(), cluster.nodes[0].cluster.to_string());
    let mut command =
        botmesh(cluster.root(), &["config", "check", "--dir=n1", "--secret-file=secret"]);
    let exit = Exit::of(command.args(["--public", &public, "--cluster", &address]));
    assert!(exit.code == 0 && exit.stderr.is_empty(), "{exit:?}");
    assert!(cluster.nodes[0].ended().is_none());
}

#[test]
fn bk8_check_opens_no_socket_and_writes_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = "bootstrap = true\nbackup_dir = 'backups'\npublic = 'localhost:8101'\n\
                [providers.telegram]\ntoken = '1:a'\nbase_url = 'http://127.0.0.1:1'";
    fs::write(dir.path().join("bot.toml"), file).unwrap();
    let mut strace = Command::new("strace");
    strace.current_dir(dir.path()).args(["-f", "-o", "calls", "-e", "trace=%network,%file"]);
    if !strace.arg("true").status().is_ok_and(|status| status.success()) {
        return eprintln!("SKIPPED bk8: strace cannot trace on this machine");
    }
    let mut traced = Command::new("strace");
    traced.current_dir(dir.path()).args(strace.get_args().take(5));
    let exit = Exit::of(traced.arg(env!("CARGO_BIN_EXE_botmesh")).args(CHECK).args(["--", "true"]));
    assert!(exit.code == 0 && exit.stderr.contains("backups will fail"), "{exit:?}");
    let calls = fs::read_to_string(dir.path().join("calls")).unwrap();
    for forbidden in ["socket(", "socketpair(", "O_CREAT", "O_WRONLY", "O_RDWR", "mkdir"] {
        assert!(!calls.contains(forbidden), "{forbidden}: {calls}");
    }
    assert_eq!(calls.matches("execve(").count(), 1, "{calls}");
}

#[test]
fn bk9_a_token_in_the_wrong_setting_is_not_printed() {
    let dir = tempfile::tempdir().unwrap();
    let token = "AAHdqTcvCH1vGWJxf-SeofSAs0K5P_LDsaw";
    for (setting, code, shown) in [
        (format!("token_env = '110201543:{token}'"), 2, "looks like a secret"),
        (format!("token_file = '110201543:{token}'"), 2, "looks like a secret"),
        ("token_env = 'ABSENT_SHOP_BOT_TOKEN_2'".to_owned(), 2, "ABSENT_SHOP_BOT_TOKEN_2"),
        ("token_file = 'secrets/shop-production-token'".to_owned(), 2, "shop-production-token"),
        ("token = '${SHOP_TOKEN}'".to_owned(), 0, "set `token_env`"),
    ] {
        let file = format!("[providers.shop]\nkind = 'webhook'\n{setting}");
        fs::write(dir.path().join("bot.toml"), file).unwrap();
        let exit = Exit::of(botmesh(dir.path(), &CHECK).arg("--bootstrap"));
        assert!(exit.code == code && exit.stderr.contains(shown), "{setting}: {exit:?}");
        assert!(!format!("{exit:?}").contains(token), "{exit:?}");
    }
    let mut check = botmesh(dir.path(), &["config", "check", "--handler-url=http://127.0.0.1:1"]);
    let exit = Exit::of(check.args(["--bootstrap", "--handler-secret-file", HANDLER_SECRET]));
    assert!(
        exit.stderr.contains("looks like a secret") && !exit.stderr.contains("whsec_"),
        "{exit:?}"
    );
}

#[test]
fn bk8_check_reports_that_a_secret_would_be_generated() {
    let dir = tempfile::tempdir().unwrap();
    let check = ["config", "check", "--bootstrap", "--secret-file=secert"];
    let exit = Exit::of(&mut botmesh(dir.path(), &check));
    assert!(
        exit.code == 0 && exit.stderr.contains("generate the cluster secret secert"),
        "{exit:?}"
    );
}

#[test]
fn bk9_check_prints_the_effective_settings_and_no_secret() {
    let dir = tempfile::tempdir().unwrap();
    // As a Windows editor saves it.
    let file = [
        "\u{feff}lease = '20s'",
        "turn_wait = '1m'",
        "settle = '30s'",
        "join = 'n2.internal:9101'",
        "signal_token = 'hunter2'",
        "handler_url = 'http://127.0.0.1:1/bot?key=hunter2'",
        "[providers.telegram]",
        "token = '1:hunter2'",
        "[providers.shop]",
        "kind = 'webhook'",
        "token_env = 'SHOP_TOKEN'",
        "reply_url = 'http:ann:hunter2@127.0.0.1:1/replies'",
        "[providers.email]",
        "address = 'shop@example.org'",
        "token_command = 'echo hunter2'",
        "imap = '127.0.0.1:1'",
        "smtp = '127.0.0.1:1'",
    ];
    fs::write(dir.path().join("bot.toml"), file.join("\r\n")).unwrap();
    let check = |more: &[&str]| {
        let mut command = botmesh(dir.path(), &CHECK);
        command.envs([
            ("BOTMESH_TURN_WAIT", "5s"),
            ("BOTMESH_NAME", "n8"),
            ("SHOP_TOKEN", "hunter2"),
        ]);
        command.env("BOTMESH_HANDLER_SECRET", HANDLER_SECRET);
        let exit = Exit::of(command.args(["--name=n9", "--bootstrap", "--no-sticky"]).args(more));
        let output = format!("{exit:?}");
        assert!(
            exit.code == 0 && !output.contains("hunter2") && !output.contains("whsec_"),
            "{output}"
        );
        exit
    };
    let text = check(&["--log=trace"]).stdout;
    let lines: Vec<String> =
        text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    for line in [
        "name n9 flag --name",
        "lease 20s file bot.toml line 1",
        "step_timeout 30s file bot.toml line 3",
        "turn_wait 5s environment variable BOTMESH_TURN_WAIT",
        "sticky false flag --no-sticky",
        "advertise 127.0.0.1:9101 default",
        "takeover off default",
        "demo_webhook false default",
        "join none default",
        "handler_url http://127.0.0.1:1/bot?*** file bot.toml line 6",
        "providers.telegram.token *** file bot.toml line 8",
        "providers.shop.token_env SHOP_TOKEN file bot.toml line 11",
        "providers.email.address shop@example.org file bot.toml line 14",
    ] {
        assert!(lines.iter().any(|found| found == line), "{line}:\n{text}");
    }
    let settings = &check(&["--json"]).json()["settings"];
    assert!(botmesh::config::KEYS.iter().all(|key| settings[key.name].is_object()), "{settings}");
    assert_eq!(
        settings["lease"],
        json!({ "value": "20s", "source": "file", "file": "bot.toml", "line": 1 })
    );
    assert_eq!(settings["turn_wait"]["source"], "environment");
    assert_eq!(settings["join"], json!({ "value": null, "source": "default" }));
}
