//! A hash of the logical state at one log index, so that nodes can be compared.

use serde::{Deserialize, Serialize};

/// A hash of the replicated state at a log index. All nodes hash at the same indexes, so that their
/// states can be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateMark {
    /// The log index.
    pub index: u64,
    /// The hash. It is serialized in hexadecimal because many JSON parsers round 64-bit numbers.
    #[serde(with = "hex")]
    pub hash: u64,
}

mod hex {
    use serde::Deserialize;
    use serde::Deserializer;
    use serde::Serializer;

    pub(crate) fn serialize<S: Serializer>(hash: &u64, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&format!("{hash:016x}"))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(from)?;
        u64::from_str_radix(&text, 16).map_err(serde::de::Error::custom)
    }
}
