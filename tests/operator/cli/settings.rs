//! Settings that are easy to get wrong: each is either read as it was meant or rejected at startup.

use std::fs;

use support::cluster::Arena;

use crate::cli::{SOON, Up, botmesh, failure};

/// Runs a node that is not told how to join a cluster, so it exits even if its settings are valid.
fn run(toml: &str, variables: &[(&str, &str)], flags: &[&str]) -> String {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("botmesh.toml"), toml).unwrap();
    fs::write(dir.path().join("blank"), "\u{feff} \r\n").unwrap();
    let mut node = botmesh();
    node.args(["run", "--config", "botmesh.toml", "--name", "n1", "--cluster", "127.0.0.1:0"]);
    node.env("BOTMESH_PUBLIC", "127.0.0.1:0").envs(variables.iter().copied()).args(flags);
    let (code, stderr) = failure(&node.current_dir(dir.path()).output().unwrap());
    assert_eq!(code, 2, "{stderr}");
    stderr
}

/// How such a node fails after it has accepted all of its settings.
const ACCEPTED: &str = "cannot read the cluster secret";

#[track_caller]
fn expect(stderr: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| stderr.contains(part)), "{parts:?} in {stderr}");
}

#[test]
fn l11_an_empty_secret_is_rejected_for_every_provider_and_source() {
    let meta = "app_secret = 'a'\nverify_token = 'v'\naccount = '1'\naccess_token = 't'";
    let mail = "address = 'a@example.invalid'\nimap = '127.0.0.1:1'\nsmtp = '127.0.0.1:1'";
    let (password, command) =
        (format!("{mail}\npassword = 'p'"), format!("{mail}\ntoken_command = 'true'"));
    let meta_secrets = &["app_secret", "verify_token", "access_token"][..];
    for (kind, valid, secrets) in [
        (
            "webhook",
            "token = 't'\nsecret = 's'\nsigning = 'github'\nreply_secret = 'r'",
            &["token", "secret", "reply_secret"][..],
        ),
        ("webhook", "secret = 's'\nsigning = 'token X-Gitlab-Token'", &["secret"]),
        ("webhook", "secret = 's'\nsigning = 'shown X-Gitlab-Token'", &["secret"]),
        (
            "telegram",
            "token = '1:a'\nwebhook = 'https://example.invalid'\nsecret = 's'",
            &["token", "secret"],
        ),
        ("discord", "token = 't'", &["token"]),
        ("slack", "token = 't'\napp_token = 'a'", &["token"]),
        ("matrix", "token = 't'\nhomeserver = 'https://127.0.0.1:1'", &["token"]),
        ("whatsapp", meta, meta_secrets),
        ("messenger", meta, meta_secrets),
        ("instagram", meta, meta_secrets),
        ("email", &password, &["password"]),
        ("email", &command, &["token_command"]),
    ] {
        expect(&run(&format!("[providers.{kind}]\n{valid}"), &[], &[]), &[ACCEPTED]);
        for secret in secrets {
            let others = valid.lines().filter(|line| !line.starts_with(&format!("{secret} ")));
            let others = others.collect::<Vec<_>>().join("\n");
            for (source, variable, named) in [
                (" = ''", "", "must not be empty"),
                (" = ' '", "", "must not be empty"),
                ("_file = 'blank'", "", "the file blank is empty"),
                ("_env = 'X'", "", "variable X is empty"),
                ("_env = 'X'", " \n", "variable X is empty"),
                ("_env = 'X'", "\"\"", "variable X contains only quotes"),
            ] {
                let toml = format!("[providers.{kind}]\n{secret}{source}\n{others}");
                let stderr = run(&toml, &[("X", variable)], &[]);
                expect(&stderr, &["line 2", kind, &format!("`{secret}`"), named]);
            }
        }
    }
}

#[test]
fn l11_a_value_that_would_be_misread_is_rejected() {
    for (key, value, fix) in [
        ("log", "warning", "use error, warn, info"),
        ("log", "verbose", "use error, warn, info"),
        ("log", "warning,openraft=warn", "use error, warn, info"),
        ("log", "info debug", "use error, warn, info"),
        ("log", "botmesh=warning", "use error, warn, info"),
        ("dir", "\"/x\"", "remove the quotes"),
        ("dir", "'x'", "remove the quotes"),
        ("dir", "$HOME/x", "not expanded"),
        ("secret_file", "\"secret\"", "remove the quotes"),
        ("tls", "\"require\"", "remove the quotes"),
        ("disk_low_water", "64", "\"64MiB\""),
        ("disk_low_water", "64MB", "\"64MiB\""),
        ("snapshot_every_bytes", "128", "\"128MiB\""),
        ("advertise", "http://n1:9101", "without a scheme"),
        ("public_peers", "https://example.invalid/chat", "without a path"),
    ] {
        let named = format!("`{key}`");
        let (variable, flag) =
            (format!("BOTMESH_{}", key.to_uppercase()), format!("--{}", key.replace('_', "-")));
        expect(&run(&format!("{key} = {value:?}"), &[], &[]), &["line 1", &named, fix]);
        expect(&run("", &[(&variable, value)], &[]), &[&variable, &named, fix]);
        expect(&run("", &[], &[&flag, value]), &[&flag, &named, fix]);
    }
    expect(&run("disk_low_water = 64", &[], &[]), &["add a unit"]);
    expect(&run("", &[], &["--public", "http://127.0.0.1:8101"]), &["without a scheme"]);
    for flags in [
        ["--log", "WARN"],
        ["--log", "info, botmesh::raft"],
        ["--log", "my_bot=debug"],
        ["--log", "info,my_bot"],
        // The `up` of version 0.1.0 passes sizes to its nodes like this.
        ["--disk-low-water", "67108864"],
        ["--disk-low-water", "0"],
        ["--snapshot-every-bytes", "512B"],
    ] {
        expect(&run("", &[], &flags), &[ACCEPTED]);
    }
}

#[test]
fn l11_an_empty_variable_that_overrides_the_file_is_reported() {
    for (toml, variable) in [
        ("tls = 'require'", "BOTMESH_TLS"),
        ("demo_webhook = false", "BOTMESH_DEMO_WEBHOOK"),
        ("settle = '5m'", "BOTMESH_STEP_TIMEOUT"),
    ] {
        expect(&run(toml, &[(variable, "")], &[]), &["WARN", variable, "is empty", "line 1"]);
        assert!(!run("", &[(variable, "")], &[]).contains("WARN"));
    }
}

#[test]
fn l11_provider_settings_without_effect_are_rejected() {
    for (kind, settings, why) in [
        ("webhook", "signing = 'github'", "`signing` needs a secret"),
        ("webhook", "signature_header = 'X'", "`signature_header` needs a secret"),
        ("webhook", "secret = 's'", "needs `signing` or `signature_header`"),
        ("webhook", "secret = 's'\nsigning = 'slack'\nsignature_header = 'X'", "conflicts with"),
        ("webhook", "token = 't'\ntoken_env = 'PATH'", "set only one of `token`"),
        ("telegram", "token = '1:a'\nsecret = 's'", "no effect without `webhook`"),
    ] {
        expect(&run(&format!("[providers.{kind}]\n{settings}"), &[], &[]), &[why]);
    }
}

#[test]
fn l11_an_invalid_url_is_reported_without_its_credentials() {
    for url in [
        "htp://ann:hunter2@example.invalid/",
        "http://ann:hunter2@example.invalid:port/",
        "http://ann:hun/ter2?hunter2@example.invalid/",
        "ann:hunter2@example.invalid",
        "ftp://example.invalid/?token=hunter2",
    ] {
        for stderr in [
            run("", &[], &["--reply-url", url]),
            run(&format!("[providers.webhook]\nreply_url = {url:?}"), &[], &[]),
            run(&format!("[providers.webhook]\nfiles_from = [{url:?}]"), &[], &[]),
        ] {
            assert!(stderr.contains("***") && !stderr.contains("ter2"), "{stderr}");
        }
    }
}

#[test]
fn l4_former_names_work_unless_they_contradict_the_standard_ones() {
    for (old, new) in [
        ("beat", "heartbeat_interval"),
        ("settle", "step_timeout"),
        ("stop_within", "shutdown_timeout"),
        ("hang_kill", "hang_timeout"),
    ] {
        let [old_variable, new_variable] =
            [old, new].map(|key| format!("BOTMESH_{}", key.to_uppercase()));
        let conflict = format!("`{old}` conflicts with `{new}`");
        expect(&run(&format!("{old} = '1s'\n{new} = '2s'"), &[], &[]), &[&conflict]);
        expect(&run("", &[(&old_variable, "1s"), (&new_variable, "2s")], &[]), &[&conflict]);
        expect(&run(&format!("{old} = '1s'\n{new} = '1000ms'"), &[], &[]), &[ACCEPTED]);
        // The value that wins is the one that is validated.
        expect(&run(&format!("{old} = '1ms'"), &[(&new_variable, "1s")], &[]), &[ACCEPTED]);
        expect(
            &run(&format!("{new} = '1s'"), &[(&old_variable, "1ms")], &[]),
            &[&old_variable, "\"1ms\""],
        );
    }
    let stderr = run("", &[], &["--beat", "1s", "--heartbeat-interval", "2s"]);
    expect(&stderr, &["--beat", "--heartbeat-interval", "conflicts"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn l11_tokens_from_files_and_variables_are_trimmed() {
    let _arena = Arena::enter().await;
    let (root, ports) = Up::prepare();
    let (config, token) = (root.path().join("botmesh.toml"), root.path().join("token"));
    fs::write(&token, "\u{feff}letmein\r\n").unwrap();
    let toml = format!(
        "[providers.file]\nkind = 'webhook'\ntoken_file = {token:?}\n\
         [providers.variable]\nkind = 'webhook'\ntoken_env = 'TOKEN'\n"
    );
    fs::write(&config, toml).unwrap();
    let mut program = botmesh();
    program.env("TOKEN", "letmein\n");
    let flags = ["--nodes", "1", "--config", config.to_str().unwrap()];
    let mut up = Up::spawn_program(program, root, ports, &flags);
    up.wait_for("ready");
    let http = reqwest::Client::builder().no_proxy().timeout(SOON).build().unwrap();
    for (provider, token, status) in
        [("file", "letmein", 200), ("variable", "letmein", 200), ("file", "wrong", 401)]
    {
        let post = http.post(format!("http://127.0.0.1:{}/webhooks/{provider}", ports.0));
        let body = serde_json::json!({ "id": "1", "chat": "ann", "text": "hi" });
        let response = post.bearer_auth(token).json(&body).send().await.unwrap();
        assert_eq!(response.status(), status, "{provider}");
    }
}
