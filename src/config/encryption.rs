//! The files of an authority of one's own: all of them or none.

use super::{Error, Layers, path};
use crate::tls::Files;

pub(super) fn files(layers: &Layers) -> Result<Option<Files>, Error> {
    let [certificate, key, authorities] = ["tls_cert", "tls_key", "tls_ca"];
    let missing = |key| Error::Missing {
        key,
        why: "tls_cert, tls_key and tls_ca go together; give all three, or none",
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
