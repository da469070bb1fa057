//! The authority that a group makes of its secret.
//!
//! Problem: certificates are files that somebody has to make, copy and renew, and a group that waits for
//! that stays without them. Idea: whoever has the secret is a member, so the secret is the authority. It is
//! stretched into the key that signs, and each process signs a certificate for itself, whose own key never
//! leaves its memory.
//!
//! Whoever reaches the port is shown a certificate, and could try secrets on its signature. So each try is
//! made to cost memory and time ([`Seed::of`]); for a random secret even one in a million would not matter.
//!
//! These certificates do not end. Whoever has the secret could make new ones anyway, and one wrong clock would
//! cut a node off. What ends them is another secret.

use std::fmt;
use std::fs::File;
use std::io;
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use argon2::{Algorithm, Argon2, Params, Version};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ED25519,
    date_time_ymd,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use serde::{Deserialize, Serialize};

use super::error::Error;

/// The name that every member's certificate has. Members are asked for it and not for their address: that may
/// change, and a member is who has the secret.
pub(super) const MEMBER: &str = "member.botmesh.internal";

/// Memory and passes that a try costs: some 30 ms on a small machine.
const MEMORY_KIB: u32 = 19 * 1024;
const PASSES: u32 = 2;
/// The same for all groups: a node that joins knows nothing of its group but the secret.
const SALT: &[u8] = b"botmesh cluster authority, 1";

/// The beginning of a private key of Ed25519 in PKCS #8, up to its 32 bytes.
const ED25519: [u8; 16] = [48, 46, 2, 1, 0, 48, 5, 6, 3, 43, 101, 112, 4, 34, 4, 32];

/// A secret, stretched.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct Seed([u8; 32]);

impl Seed {
    /// Stretches a secret. It takes a while: keep what comes out.
    pub(crate) fn of(secret: &str) -> Result<Self, Error> {
        let defect = |error: argon2::Error| Error::Defect { why: error.to_string() };
        let params = Params::new(MEMORY_KIB, PASSES, 1, Some(32)).map_err(defect)?;
        let mut seed = [0; 32];
        // From the system, which gets it back at once: the binary's allocator would keep it for good.
        let mut memory = allocator_api2::vec::Vec::new_in(std::alloc::System);
        memory.resize(params.block_count(), argon2::Block::default());
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into_with_memory(secret.as_bytes(), SALT, &mut seed, &mut memory[..])
            .map_err(defect)?;
        Ok(Self(seed))
    }
}

impl fmt::Debug for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Seed(…)")
    }
}

/// Signs certificates for members.
pub(super) struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    /// Tells it from those of other secrets.
    id: String,
}

/// A certificate and its key.
pub(super) struct Certified {
    pub(super) certificate: CertificateDer<'static>,
    pub(super) key: PrivateKeyDer<'static>,
}

impl Authority {
    pub(super) fn new(seed: &Seed) -> Result<Self, Error> {
        let der = [ED25519.as_slice(), seed.0.as_slice()].concat();
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&der.into(), &PKCS_ED25519)?;
        let mut params = lasting(Vec::new())?;
        // Named after its key, so that two of them are told apart.
        let id: String =
            params.key_identifier(&key)[..8].iter().map(|b| format!("{b:02x}")).collect();
        params.distinguished_name.push(DnType::CommonName, format!("botmesh group {id}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        Ok(Self { issuer: CertifiedIssuer::self_signed(params, key)?, id })
    }

    pub(super) fn certificate(&self) -> CertificateDer<'static> {
        self.issuer.der().clone()
    }

    /// The name by which a member is dialled that is to show a certificate of this authority: while a group
    /// changes its secret, it has one of each.
    pub(super) fn dialled(&self) -> String {
        format!("{}.{MEMBER}", self.id)
    }

    /// A new certificate for a member at these hosts. Programs other than ours ask for the host.
    pub(super) fn certify(&self, hosts: &[String]) -> Result<Certified, Error> {
        let (certificate, key) = self.sign(hosts)?;
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
        Ok(Certified { certificate: certificate.der().clone(), key })
    }

    fn sign(&self, hosts: &[String]) -> Result<(Certificate, KeyPair), Error> {
        let here = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
        let mut names = vec![MEMBER.to_owned()];
        for host in here.into_iter().chain(hosts.iter().cloned()) {
            let host = host.trim_matches(['[', ']']).to_owned();
            let sound = host.parse::<IpAddr>().is_ok() || host.is_ascii();
            if sound && !host.is_empty() && !names.contains(&host) {
                names.push(host);
            }
        }
        let mut params = lasting(names)?;
        params.distinguished_name.push(DnType::CommonName, MEMBER);
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        // Of the kind that every other program can read.
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok((params.signed_by(&key, &self.issuer)?, key))
    }
}

/// Writes what a program that is no node needs to be let in: `ca.pem`, `cert.pem` and `key.pem`, for their owner
/// only. Of the secrets that are accepted, the first makes the certificate; the program believes all.
#[doc(hidden)]
pub fn write_certificates(secrets: &[&str], dir: &Path) -> Result<(), Error> {
    let failed = |path: &Path, error: io::Error| Error::Write {
        path: path.to_owned(),
        why: error.to_string(),
    };
    let authorities = secrets.iter().map(|secret| Authority::new(&Seed::of(secret)?));
    let authorities = authorities.collect::<Result<Vec<_>, _>>()?;
    let none = || Error::Defect { why: "no cluster secret was given".to_owned() };
    let (certificate, key) = authorities.first().ok_or_else(none)?.sign(&[])?;
    std::fs::create_dir_all(dir).map_err(|error| failed(dir, error))?;
    let files = [
        ("ca.pem", authorities.iter().map(|authority| authority.issuer.pem()).collect()),
        ("cert.pem", certificate.pem()),
        ("key.pem", key.serialize_pem()),
    ];
    for (name, text) in files {
        let path = dir.join(name);
        // Not over an old one, whose mode would stay.
        let _ = std::fs::remove_file(&path);
        let file = File::options().write(true).create_new(true).mode(0o600).open(&path);
        let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
        written.map_err(|error| failed(&path, error))?;
    }
    Ok(())
}

fn lasting(names: Vec<String>) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::new(names)?;
    params.not_before = date_time_ymd(1970, 1, 1);
    // How a certificate says that it has no end.
    params.not_after = date_time_ymd(9999, 12, 31);
    params.distinguished_name = rcgen::DistinguishedName::new();
    Ok(params)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn k5_the_same_secret_makes_the_same_authority_on_every_node() {
        let of = |secret: &str| Authority::new(&Seed::of(secret).unwrap()).unwrap().certificate();
        let one = of("0123456789abcdef");
        assert_eq!(one, of("0123456789abcdef"));
        assert_ne!(one, of("0123456789abcdeg"));
        let seed = Seed::of("0123456789abcdef").unwrap();
        // What is derived is a format: a node of another version has to come to the same.
        let hex: String = seed.0.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "8383c0099801991d960ec9b705aeaccecf2a5107ba133011af87d6767548bd4e");
        assert_eq!(format!("{seed:?}"), "Seed(…)");
    }
}
