//! user apply: makes the cluster have the users of a file. The Helm chart runs it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;

use super::plan::{Plan, Step};
use crate::cli::cluster::ClusterArgs;
use crate::cli::input;
use crate::cli::output::print;
use crate::cli::text::{counted, parse_duration};
use crate::logic::cluster::ClusterChange;
use crate::net::token_file;
use crate::node::exit::{self, Failure};

/// A short token could be guessed from its digest, which backups contain.
const MIN_TOKEN_BYTES: usize = 32;
const MAX_TOKEN_BYTES: usize = 256;

/// Create and update the users of a JSON file, and remove those that it no longer has.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate user apply users.json --owner db --tokens tokens")]
pub(super) struct Args {
    /// Object with `read`, `write`, `jobs` and `admin` for each name; `-` for standard input
    file: PathBuf,
    /// Name of the deployment that manages these users
    #[arg(long)]
    owner: String,
    /// Directory with a file of each user's name, which contains its token
    #[arg(long, value_name = "DIR")]
    tokens: PathBuf,
    /// Accept the earlier token of a user for this time, if the cluster can rotate tokens
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = parse_duration)]
    overlap: Duration,
    /// Change nothing, and accept missing tokens
    #[arg(long)]
    check: bool,
}

impl Args {
    pub(super) fn run(self, cluster: &ClusterArgs) -> Result<u8, Failure> {
        let users = serde_json::from_reader(input::open(Some(&self.file))?.1)
            .map_err(|error| Failure::usage(format!("cannot read the users: {error}")))?;
        let mut plan = Plan { owner: self.owner, users, overlap_ms: self.overlap.as_millis() as u64 };
        for (name, user) in &mut plan.users {
            let file = self.tokens.join(name);
            if !self.check || file.exists() {
                user.token = Some(digest_in(&file)?);
            }
        }
        let changes = cluster.run(async |client| {
            let mut changes = 0_u64;
            loop {
                let roster = client.roster(true).await?;
                plan.check(&roster).map_err(|text| Failure::new(exit::REFUSED, text))?;
                let step = if self.check { None } else { plan.next_step(&roster) };
                match step {
                    Some(Step::Add(name, user)) => {
                        drop(client.change_cluster(ClusterChange::AddUser { name, user }).await?)
                    }
                    Some(Step::Change(change)) => client.change_accounts(change).await?,
                    None => return Ok(changes),
                }
                changes += 1;
            }
        })?;
        print(
            cluster.json,
            format_args!("users: {}", counted(changes, "change")),
            &json!({"changes": changes}),
        )
    }
}

fn digest_in(path: &Path) -> Result<String, Failure> {
    let token = token_file::read(path).map_err(|error| Failure::usage(error.to_string()))?;
    let text = token.expose();
    // Other kinds of credentials are recognized by their punctuation.
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=-_".contains(&byte));
    if !is_plain || !(MIN_TOKEN_BYTES..=MAX_TOKEN_BYTES).contains(&text.len()) {
        return Err(Failure::usage(format!(
            "the token in {} must be {MIN_TOKEN_BYTES} to {MAX_TOKEN_BYTES} random letters and digits; create one \
             with `openssl rand -hex 32`",
            path.display()
        )));
    }
    Ok(token.digest())
}
