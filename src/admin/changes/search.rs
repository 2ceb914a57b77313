//! `GET /changes?q=`: finds changes by their author, and by the names and changed fields of their
//! entities. Secrets aren't searched, so that they can't be guessed.

use std::sync::Arc;

use super::summary;
use crate::admin::access::AdminUser;
use crate::admin::request::AdminRequest;
use crate::admin::response::AdminResponse;
use crate::catalog::history::{
    ChangeHistory, HistoryFilter, HistoryPage, HistoryPosition, PastChange,
};
use crate::catalog::{Schemas, WriteError};

const MAX_WORDS: usize = 16;
/// How many changes a request searches, and how many bytes of their rows. `next` continues there.
const MAX_CHANGES: usize = 5_000;
const MAX_BYTES: usize = 8 << 20;
/// How many rows of each change are searched.
const MAX_ROWS: usize = 1_000;

/// What a client is looking for.
pub struct ChangeSearch {
    /// In lower case.
    words: Vec<String>,
    user: Option<Arc<AdminUser>>,
    schemas: Schemas,
}

impl ChangeSearch {
    /// `None` if the request has no words.
    pub fn of(call: &AdminRequest) -> Result<Option<Self>, AdminResponse> {
        let words = call.query.get("q").unwrap_or_default().split_whitespace();
        let words: Vec<String> = words.map(str::to_lowercase).collect();
        if words.len() > MAX_WORDS {
            let message = format!("q: expected at most {MAX_WORDS} words");
            return Err(AdminResponse::message(400, message));
        }
        Ok((!words.is_empty()).then(|| Self {
            words,
            user: call.user.clone(),
            schemas: call.context.schemas.clone(),
        }))
    }

    /// Like [`ChangeHistory::page`], but only with the changes that contain all words.
    pub fn page(
        &self,
        history: &dyn ChangeHistory,
        filter: &HistoryFilter,
        before: Option<HistoryPosition>,
        size: usize,
    ) -> Result<HistoryPage, WriteError> {
        let all = history.page(filter, before, MAX_CHANGES)?;
        let mut found = HistoryPage {
            changes: Vec::new(),
            next: all.next,
        };
        let (mut bytes, mut last) = (0, None);
        for change in all.changes {
            if found.changes.len() == size || bytes >= MAX_BYTES {
                found.next = last;
                break;
            }
            last = Some(change.position);
            if self.matches(history, &change, &mut bytes)? {
                found.changes.push(change);
            }
        }
        Ok(found)
    }

    /// Adds the size of the rows that it reads to `bytes`.
    fn matches(
        &self,
        history: &dyn ChangeHistory,
        change: &PastChange,
        bytes: &mut usize,
    ) -> Result<bool, WriteError> {
        let mut missing: Vec<&str> = self.words.iter().map(String::as_str).collect();
        let author = ["user", "source", "tool", "client"].map(|field| change.text(field));
        for text in author.into_iter().flatten() {
            remove_found(&mut missing, text);
        }
        if missing.is_empty() {
            return Ok(true);
        }
        for row in history.rows(change, MAX_ROWS)? {
            let versions = [&row.before, &row.after].into_iter().flatten();
            *bytes += versions.map(|row| row.text().len()).sum::<usize>();
            let user = self.user.as_ref();
            if user.is_none_or(|user| user.may_read(row.entity.name)) {
                remove_found(&mut missing, &summary::searched(&row, &self.schemas));
            }
            if missing.is_empty() {
                break;
            }
        }
        Ok(missing.is_empty())
    }
}

fn remove_found(words: &mut Vec<&str>, text: &str) {
    let text = text.to_lowercase();
    words.retain(|word| !text.contains(word));
}
