//! Adds up the busiest clients of all nodes, for `quorate top` and the web page.

use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::client::Client;
use crate::logic::clerk_error::ClerkError;
use crate::logic::clients::{Load, Top, WINDOW};
use crate::logic::ids::NodeId;

pub(crate) struct Busiest {
    pub(crate) top: Top,
    /// The nodes whose clients are missing, each with the reason.
    pub(crate) silent: Vec<(NodeId, String)>,
}

/// Converts a count over the last `WINDOW` to a rate.
pub(crate) fn per_second(count: u64) -> f64 {
    count as f64 / WINDOW.as_secs_f64()
}

impl Busiest {
    /// # Errors
    /// If no node answers, or the client is not an administrator.
    pub(crate) async fn ask(client: &Client, rows: usize) -> Result<Busiest, ClerkError> {
        let map = client.cluster().await?;
        let client = client.failing_fast();
        let answers = join_all(map.members().map(async |(node, _)| (node, client.clients(node).await))).await;
        let mut tables = Vec::new();
        let mut errors = Vec::new();
        for (node, answer) in answers {
            match answer {
                Ok(table) => tables.push(table),
                Err(denial @ ClerkError::PermissionDenied(_)) => return Err(denial),
                Err(error) => errors.push((node, error)),
            }
        }
        if tables.is_empty() && !errors.is_empty() {
            return Err(errors.swap_remove(0).1);
        }
        let silent = errors.into_iter().map(|(node, error)| (node, error.to_string())).collect();
        Ok(Busiest { top: Top::merge(tables, rows), silent })
    }

    pub(crate) fn json(&self) -> Value {
        let clients = self.top.clients.iter().map(|(name, load)| {
            let mut object = json_of(load);
            object["user"] = json!(Some(&name.user).filter(|user| !user.is_empty()));
            object["host"] = json!(Some(&name.host).filter(|host| !host.is_empty()));
            object
        });
        let silent = self.silent.iter().map(|(node, error)| json!({"node": node, "error": error}));
        json!({
            "clients": clients.collect::<Value>(),
            "others": (self.top.others != Load::default()).then(|| json_of(&self.top.others)),
            "silent_nodes": silent.collect::<Value>(),
        })
    }
}

fn json_of(Load { recent, connections, watches, open_calls, held }: &Load) -> Value {
    json!({
        "reads_per_s": per_second(recent.reads), "writes_per_s": per_second(recent.writes),
        "read_bytes_per_s": per_second(recent.read_bytes), "written_bytes_per_s": per_second(recent.written_bytes),
        "refusals_per_s": per_second(recent.refusals), "connections": connections, "watches": watches,
        "open_calls": open_calls, "leases": held.leases, "sessions": held.sessions,
        "remembered_bytes": held.remembered_bytes,
    })
}
