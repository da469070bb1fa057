//! Certificates of an authority that the operator has already.

use std::fs;
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, date_time_ymd,
};

use crate::encryption::{ask, status, wait_until};
use support::cluster::{Cluster, Options};

/// An authority, and the files it makes.
pub(crate) struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    pub(crate) fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    /// Makes a certificate for 127.0.0.1 that ends with this year.
    pub(crate) fn certify(&self, files: &Files, last_year: i32) {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.not_after = date_time_ymd(last_year, 12, 31);
        self.sign(files, &params);
    }

    fn sign(&self, files: &Files, params: &CertificateParams) {
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.0).unwrap();
        fs::write(&files.key, key.serialize_pem()).unwrap();
        fs::write(&files.certificate, certificate.pem()).unwrap();
    }
}

pub(crate) struct Files {
    certificate: PathBuf,
    key: PathBuf,
    authorities: PathBuf,
}

impl Files {
    pub(crate) fn in_dir(dir: &Path) -> Self {
        fs::create_dir_all(dir).unwrap();
        let [certificate, key, authorities] =
            ["cert.pem", "key.pem", "ca.pem"].map(|name| dir.join(name));
        Self { certificate, key, authorities }
    }

    fn believe(&self, authorities: &[&Authority]) {
        let all: String = authorities.iter().map(|authority| authority.0.pem()).collect();
        fs::write(&self.authorities, all).unwrap();
    }

    fn flags(&self) -> Vec<String> {
        let flags = [
            ("--tls-cert", &self.certificate),
            ("--tls-key", &self.key),
            ("--tls-ca", &self.authorities),
        ];
        let flag = |(flag, path): (&str, &PathBuf)| [flag.to_owned(), path.display().to_string()];
        flags.into_iter().flat_map(flag).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn k5_certificates_of_ones_own_are_read_again_while_a_node_runs() {
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (old, new) = (Authority::new("old"), Authority::new("new"));
    let [node, operator] = ["node", "operator"].map(|name| Files::in_dir(&root.path().join(name)));
    for files in [&node, &operator] {
        old.certify(files, 2090);
        files.believe(&[&old]);
    }
    let mut options = Options::nodes(1);
    options.args = node.flags();
    let cluster = Cluster::start(options).await;
    let secret = cluster.root().join("secret");
    let flags = operator.flags();
    let flags: Vec<&str> = flags.iter().map(String::as_str).chain(["--tls", "require"]).collect();
    let asked = || status(&cluster, 0, &secret, &flags);
    assert_eq!(asked().0, 0, "{}", asked().1);

    // The operator has moved on, the node has not.
    new.certify(&operator, 2090);
    operator.believe(&[&new]);
    let (code, said) = asked();
    assert!(code == 6 && said.contains("untrusted CA"), "{said}");
    // What cannot be used changes nothing, and is told once.
    node.believe(&[&new]);
    let told = || cluster.nodes[0].printed().matches("still using the previous ones").count();
    wait_until("a word about the certificate", async || told() == 1).await;
    assert!(cluster.nodes[0].printed().contains("not signed by any certificate in `tls_ca`"));
    new.certify(&node, 2090);
    wait_until("the node's new certificate", async || asked().0 == 0).await;
    assert!(told() <= 2, "{}", cluster.nodes[0].printed());
}

#[test]
fn k5_files_that_no_peer_would_believe_are_refused_at_the_start() {
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (own, other) = (Authority::new("own"), Authority::new("other"));
    let files = Files::in_dir(root.path());
    let secret = root.path().join("secret");
    fs::write(&secret, "0123456789abcdef").unwrap();
    let run = || {
        let dir = root.path().join("data");
        let mut arguments = vec!["run", "--bootstrap", "--name", "n1", "--dir"];
        arguments.extend([dir.to_str().unwrap(), "--secret-file", secret.to_str().unwrap()]);
        arguments.extend(["--public", "127.0.0.1:0", "--cluster", "127.0.0.1:0"]);
        let flags = files.flags();
        arguments.extend(flags.iter().map(String::as_str));
        ask(&arguments)
    };
    let refused = |why: &str| {
        let (code, said) = run();
        assert!(code == 2 && said.contains(why), "{code}, not {why:?}: {said}");
    };
    refused("cannot read");
    files.believe(&[&own]);
    own.certify(&files, 2001);
    refused("it has expired");
    other.certify(&files, 2090);
    refused("not signed by any certificate in `tls_ca`");
    own.sign(&files, &CertificateParams::new(["10.0.0.1".to_owned()]).unwrap());
    refused("it is valid for 10.0.0.1, but other nodes reach this node as 127.0.0.1");
    let mut for_clients = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    for_clients.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    own.sign(&files, &for_clients);
    refused("both client and server authentication");
    own.certify(&files, 2090);
    fs::write(&files.key, KeyPair::generate().unwrap().serialize_pem()).unwrap();
    refused("does not match the certificate");
    fs::write(&files.certificate, "hello").unwrap();
    refused("cert.pem does not contain a PEM-encoded certificate");
    fs::remove_file(&files.certificate).unwrap();
    let (code, said) = ask(&["status", "--tls-ca", "ca.pem"]);
    assert!(code == 2 && said.contains("`tls_cert` is not set"), "{said}");
}
