//! Builds the Matrix provider from its table in the configuration file.

use super::{Arc, Made, ProviderTable, listed, per_second};
use crate::provider::matrix::Matrix;

pub(super) fn matrix(table: &mut ProviderTable) -> Made {
    let mut matrix = Matrix::new(table.id.clone(), table.need("homeserver")?, table.need("token")?);
    if let Some(inviters) = table.take("invitations_from")? {
        matrix = matrix.invitations_from(listed(Some(inviters)));
    }
    if let Some(prefix) = table.take_nonempty("command_prefix")? {
        matrix = matrix.command_prefix(prefix);
    }
    if let Some(text) = table.take_nonempty("encryption_notice")? {
        matrix = matrix.encryption_notice(text);
    }
    if let Some(messages) = per_second(table)? {
        matrix = matrix.per_second(messages);
    }
    if table.is_on("notices")? {
        matrix = matrix.notices();
    }
    Ok(Arc::new(matrix))
}
