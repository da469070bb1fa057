//! Reads lists of dead letters page by page.

use super::{DeadLetter, DeadLetterQuery, Store, StoreError};
use crate::types::ChatKey;

/// Makes one page of a complete list.
pub(super) fn select(mut letters: Vec<DeadLetter>, query: &DeadLetterQuery) -> Vec<DeadLetter> {
    letters.retain(|letter| query.matches(letter));
    letters.sort_by_key(|letter| letter.ticket);
    letters
}

/// Reads the dead letters of one chat or of all chats.
pub(crate) struct Letters(DeadLetterQuery);

impl Letters {
    pub(crate) fn new(chat: Option<&ChatKey>, with_bodies: bool) -> Self {
        Self(DeadLetterQuery { chat: chat.map(ChatKey::canonical), after: None, with_bodies })
    }

    pub(crate) async fn next_page(
        &mut self,
        store: &dyn Store,
    ) -> Result<Option<Vec<DeadLetter>>, StoreError> {
        let page = store.dead_letter_page(&self.0).await?;
        let Some(last) = page.last() else { return Ok(None) };
        self.0.after = Some(last.ticket);
        Ok(Some(page))
    }

    pub(crate) async fn all(mut self, store: &dyn Store) -> Result<Vec<DeadLetter>, StoreError> {
        let mut all = Vec::new();
        while let Some(page) = self.next_page(store).await? {
            all.extend(page);
        }
        Ok(all)
    }
}
