//! What an operator can learn about names from their keys.

use std::collections::BTreeSet;

use serde::Serialize;

use super::Member;
use super::names::Name;
use crate::client::{Client, Range};
use crate::logic::clerk_error::ClerkError;

#[derive(Serialize)]
pub(crate) struct Summary {
    pub name: String,
    /// The addresses of the providers.
    pub providers: Vec<String>,
    /// The address of the process that holds the singleton, and those of the processes that wait for it.
    pub holder: Option<String>,
    pub candidates: Vec<String>,
    /// The number of registrations of callers.
    pub callers: usize,
}

/// Returns the names that begin with a prefix. It lists all keys with that prefix.
pub(crate) async fn list(client: &Client, prefix: &str) -> Result<Vec<Summary>, ClerkError> {
    let client = client.including_locks().non_atomic();
    let mut names = BTreeSet::new();
    let mut pages = client.pages(Range { keys_only: true, ..Range::prefix(prefix) });
    while let Some(records) = pages.next().await? {
        names.extend(records.iter().filter_map(|record| name_in(&record.key)));
    }
    let mut summaries = Vec::new();
    for name in names {
        let mut records = client.pages(Range::prefix(name.key(""))).all().await?;
        records.sort_unstable_by_key(|record| record.created);
        let providers = records.iter().filter_map(|record| Member::of(&name.providers(), record));
        let queue = records.iter().filter(|record| record.key.starts_with(name.lock().as_bytes()));
        let mut queue = queue.map(|record| String::from_utf8_lossy(&record.value).into_owned());
        summaries.push(Summary {
            name: name.to_string(),
            providers: providers.map(|member| member.contact.address).collect(),
            holder: queue.next(),
            candidates: queue.collect(),
            callers: records.iter().filter_map(|record| name.callers().lease_of(record)).count(),
        });
    }
    Ok(summaries)
}

fn name_in(key: &[u8]) -> Option<Name> {
    let key = std::str::from_utf8(key).ok()?;
    let name = Name(key.split_once("/{")?.0.into());
    [name.providers().0, name.callers().0, name.lock() + "//"]
        .iter()
        .any(|it| key.starts_with(it))
        .then_some(name)
}
