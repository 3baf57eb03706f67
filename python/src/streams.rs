//! Results that come piece by piece. A stream reads ahead by at most the one piece that Python has asked for.

use quorate::client::{Batch, CacheChanges, Cursor, Event, ListAndWatch, Observer, Pages, Update, Watch};

use crate::outcome::{Failure, Outcome, Value};

pub enum Stream {
    Pages(Pages),
    Watch { watch: Watch, reports_progress: bool },
    ListAndWatch { watch: ListAndWatch, reports_progress: bool },
    Cache(CacheChanges),
    Leaders(Observer),
}

impl Stream {
    pub async fn next(&mut self) -> Outcome {
        match self {
            Stream::Pages(pages) => Ok(pages.next().await?.map_or(Value::None, Value::Records)),
            Stream::Leaders(observer) => Ok(observer.next().await?.into()),
            Stream::Watch { watch, reports_progress } => loop {
                let Batch { events, .. } = watch.next().await.ok_or_else(Failure::closed)??;
                if *reports_progress || !events.is_empty() {
                    return Ok(update(events, watch.cursor(), false));
                }
            },
            Stream::ListAndWatch { watch, reports_progress } => next_update(watch, *reports_progress).await,
            Stream::Cache(changes) => {
                let next = changes.next().await.ok_or_else(Failure::closed)?;
                Ok(update(next.events, &next.cursor, next.is_reset))
            }
        }
    }
}

/// Returns a listing as one update, so that a cache never has only a part of the keys.
async fn next_update(watch: &mut ListAndWatch, reports_progress: bool) -> Outcome {
    let mut listed = Vec::new();
    let (events, is_listing) = loop {
        match watch.next().await.ok_or_else(Failure::closed)?? {
            Update::Reset => listed.clear(),
            Update::Listed(records) => {
                listed.extend(records.into_iter().map(|record| Event { record, previous: None }));
            }
            Update::Synced => {
                listed.sort_by(|one, other| one.record.key.cmp(&other.record.key));
                break (listed, true);
            }
            Update::Changed(batch) if reports_progress || !batch.events.is_empty() => {
                break (batch.events, false);
            }
            _ => {}
        }
    };
    Ok(update(events, watch.cursor().expect("the listing is complete"), is_listing))
}

fn update(events: Vec<Event>, cursor: &Cursor, is_listing: bool) -> Value {
    Value::Tuple(vec![Value::Events(events), Value::Text(cursor.to_string()), Value::Bool(is_listing)])
}
