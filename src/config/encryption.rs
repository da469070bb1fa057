//! The files for a custom certificate authority: either all three or none.

use super::error::Error;
use super::layers::Layers;
use super::values::path;
use crate::tls::Files;

pub(super) fn files(layers: &Layers) -> Result<Option<Files>, Error> {
    let [certificate, key, authorities] = ["tls_cert", "tls_key", "tls_ca"];
    let missing = |key| Error::Missing {
        key,
        why: "set all three of `tls_cert`, `tls_key` and `tls_ca`, or none of them",
    };
    let read = |key| layers.read(key, path);
    match (read(certificate)?, read(key)?, read(authorities)?) {
        (None, None, None) => Ok(None),
        (Some(certificate), Some(key), Some(authorities)) => {
            Ok(Some(Files { certificate, key, authorities }))
        }
        (None, ..) => Err(missing(certificate)),
        (_, None, _) => Err(missing(key)),
        (.., None) => Err(missing(authorities)),
    }
}
