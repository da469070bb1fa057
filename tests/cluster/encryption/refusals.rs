//! Who is not spoken to, and what both sides are told.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::encryption::{ask, group, status, wait_until};
use support::cluster::Cluster;

/// What curl gets of a node: the status, and the body.
fn curl(url: &str, flags: &[&str]) -> Option<(String, String)> {
    let mut command = Command::new("curl");
    command.args(["--silent", "--show-error", "--noproxy", "*", "--write-out", "\n%{http_code}"]);
    let output = command.args(flags).arg(url).output().ok()?;
    let said = String::from_utf8(output.stdout).unwrap();
    let (body, status) = said.rsplit_once('\n').unwrap();
    Some((status.to_owned(), format!("{body}{}", String::from_utf8_lossy(&output.stderr))))
}

#[tokio::test(flavor = "multi_thread")]
async fn k5_who_has_another_secret_is_refused_and_told_why_once() {
    let mut cluster = Cluster::start(group(1, "prefer")).await;
    let other = cluster.root().join("other");
    fs::write(&other, "the-secret-of-another-group").unwrap();
    let (code, said) = status(&cluster, 0, &other, &[]);
    assert!(code == 6 && said.contains("use the same cluster secret"), "{said}");

    let second = cluster.add_node();
    cluster.nodes[second].use_secret(&other);
    let member = cluster.nodes[0].cluster.to_string();
    cluster.nodes[second].start(&["--join", &member]);
    // It says so again every few seconds that it waits, and once that the secret is why.
    let waits =
        |cluster: &Cluster| cluster.nodes[second].printed().matches("waiting to join").count();
    wait_until("it has tried for a while", async || waits(&cluster) >= 2).await;
    let told = |node: usize| cluster.nodes[node].printed().matches("WARN botmesh::tls").count();
    assert_eq!((told(0), told(second)), (1, 1), "{}", cluster.nodes[second].printed());
    assert_eq!(cluster.status(0).await.unwrap()["nodes"].as_array().unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn k5_where_tls_is_required_plain_connections_get_its_health_and_the_console() {
    let mut cluster = Cluster::start(group(1, "off")).await;
    let secret = cluster.root().join("secret");
    let (code, said) = status(&cluster, 0, &secret, &["--tls", "require"]);
    assert!(code == 6 && said.contains("does not support TLS"), "{said}");
    cluster.nodes[0].kill();
    cluster.nodes[0].env = vec![("BOTMESH_TLS".to_owned(), "require".to_owned())];
    cluster.restart(0).await;
    let (code, said) = status(&cluster, 0, &secret, &["--tls", "off"]);
    assert!(code == 6 && said.contains("--tls require"), "{said}");
    assert_eq!(status(&cluster, 0, &secret, &[]).0, 0);

    // The console's link, as a browser on the node's machine follows it.
    let address = cluster.nodes[0].cluster.to_string();
    let secret = secret.to_str().unwrap();
    let (code, link) = ask(&["console", "--cluster", &address, "--secret-file", secret]);
    assert_eq!(code, 0, "{link}");
    let browser = reqwest::Client::builder().no_proxy();
    let browser = browser.redirect(reqwest::redirect::Policy::none()).build().unwrap();
    let opened = browser.get(link.trim()).send().await.unwrap();
    assert_eq!(opened.status().as_u16(), 303);
    let cookie =
        opened.headers()["set-cookie"].to_str().unwrap().split(';').next().unwrap().to_owned();
    let state = browser.get(format!("http://{address}/cluster/status")).header("cookie", cookie);
    assert_eq!(state.send().await.unwrap().status().as_u16(), 200);

    // Programs that are no nodes get a certificate by a command.
    let to = cluster.root().join("pem");
    let path = to.to_str().unwrap();
    let (code, said) = ask(&["certificates", path, "--cluster", &address, "--secret-file", secret]);
    assert!(code == 0 && said.contains("curl --cacert"), "{said}");
    let file = |name: &str| Path::new(path).join(name).display().to_string();
    let (ca, cert, key) = (file("ca.pem"), file("cert.pem"), file("key.pem"));
    let bearer = format!("authorization: Bearer {}", cluster.secret);
    let url = format!("https://{address}/cluster/status");
    let asked = ["--cacert", &ca, "-H", &bearer];
    let Some((status, body)) = curl(&url, &asked) else {
        return println!("SKIPPED: curl is not installed");
    };
    assert!(status == "403" && body.contains("certificate_required"), "{status} {body}");
    let asked = ["--cacert", &ca, "--cert", &cert, "--key", &key, "-H", &bearer];
    let (status, body) = curl(&url, &asked).unwrap();
    assert!(status == "200" && body.contains("\"cluster_id\""), "{status} {body}");
    let (status, body) = curl(&url, &asked[..6]).unwrap();
    assert!(status == "401" && body.contains("unauthorized"), "a certificate is no secret: {body}");
}
