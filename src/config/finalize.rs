//! The `finalize_upgrade` setting. It is not a field of `Settings`, which programs construct by listing its fields.

use super::{Error, Layers};

/// Returns whether `finalize_upgrade` is `manual`.
pub(crate) fn is_finalization_manual(layers: &Layers) -> Result<bool, Error> {
    let is_manual = layers.read("finalize_upgrade", |text| match text {
        "auto" => Ok(false),
        "manual" => Ok(true),
        _ => Err("use auto or manual".to_owned()),
    })?;
    Ok(is_manual.unwrap_or(false))
}
