//! top: shows the busiest clients.

use std::time::Duration;

use tokio::time::sleep;

use super::cluster::ClusterArgs;
use super::output::{Output, warn};
use super::text::{Keep, aligned, escape, size_text};
use crate::logic::clients::{Load, TOP_ROWS, Top};
use crate::node::exit::Failure;
use crate::node::monitoring::top::{Busiest, per_second};

const INTERVAL: Duration = Duration::from_secs(2);

/// Moves the cursor of a terminal to the top, and erases the screen.
const CLEAR: &[u8] = b"\x1b[H\x1b[2J";

const HEADER: [&str; 12] = [
    "USER",
    "HOST",
    "READS/S",
    "WRITES/S",
    "READ/S",
    "WRITTEN/S",
    "REFUSED/S",
    "CONNS",
    "WATCHES",
    "CALLS",
    "LEASES",
    "SESSIONS",
];

/// Show the busiest users and client hosts.
///
/// Rates cover the last five seconds, at all nodes and ports. CALLS are streams, and requests that wait for a lock. On
/// a terminal, the table is renewed until Ctrl-C; otherwise it is printed once. Only administrators may see it.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate top
  quorate top --once --limit 5
  quorate top --json")]
pub(super) struct Args {
    /// Print the table once, also on a terminal
    #[arg(long)]
    once: bool,
    /// Show at most this many clients, and one row for all others
    #[arg(long, value_name = "N", default_value_t = 20)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=TOP_ROWS as i64))]
    limit: u8,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let mut out = Output::new(self.cluster.json);
        let repeats = out.terminal && !out.json && !self.once;
        self.cluster.run(async |client| {
            loop {
                let busiest = Busiest::ask(client, self.limit.into()).await?;
                if repeats {
                    out.raw(CLEAR)?;
                }
                out.either(table(&busiest.top), &busiest.json())?;
                out.flush()?;
                for (node, error) in &busiest.silent {
                    warn(format!("the clients of {node} are missing: {error}"));
                }
                if !repeats {
                    return out.finish();
                }
                sleep(INTERVAL).await;
            }
        })
    }
}

fn table(Top { clients, others }: &Top) -> String {
    let name =
        |text: &str| if text.is_empty() { "-".to_owned() } else { escape(text.as_bytes(), Keep::Nothing) };
    let mut rows = vec![HEADER.map(str::to_owned)];
    rows.extend(clients.iter().map(|(client, load)| row(name(&client.user), name(&client.host), load)));
    if *others != Load::default() {
        rows.push(row("(others)".to_owned(), String::new(), others));
    }
    aligned(&rows)
}

fn row(
    user: String,
    host: String,
    Load { recent, connections, watches, open_calls, held }: &Load,
) -> [String; 12] {
    let rate = |count| match per_second(count) {
        rate if rate > 0.0 && rate < 10.0 => format!("{rate:.1}"),
        rate => format!("{rate:.0}"),
    };
    let byte_rate = |bytes| size_text(per_second(bytes).ceil() as u64);
    [
        user,
        host,
        rate(recent.reads),
        rate(recent.writes),
        byte_rate(recent.read_bytes),
        byte_rate(recent.written_bytes),
        rate(recent.refusals),
        connections.to_string(),
        watches.to_string(),
        open_calls.to_string(),
        held.leases.to_string(),
        held.sessions.to_string(),
    ]
}
