//! user rotate: gives a user a new token, prints or saves it, and only then revokes the earlier tokens.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;

use super::plan::is_declared;
use super::token_file::{TokenFile, named_file, print_token};
use crate::cli::cluster::{ClusterArgs, Target};
use crate::cli::output::{note, warn};
use crate::cli::role::shown;
use crate::cli::text::parse_duration;
use crate::client::Client;
use crate::logic::access::{AccountChange, Roster, Token, TokenDigest};
use crate::net::tls::random_secret;
use crate::node::exit::{self, Failure};

/// Give a user a new token and print it. Its permissions, locks and leases stay.
///
/// The earlier tokens are refused from then on, also on open connections. Clients that have QUORATE_TOKEN_FILE continue
/// with the new token as soon as it is in that file. The earlier tokens end only after the new one is printed or saved,
/// so an interrupted command can be repeated.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate user rotate backend                  after a leak: the old token ends at once
  quorate user rotate backend --overlap 1h     the clients have an hour to get the new token
  quorate user rotate backend --output token   replace the token in this file

Do not save the token with `>`: the shell would first empty the file.")]
pub(super) struct Args {
    /// Name of the user
    name: String,
    /// Accept the earlier tokens for this time (90s, 30m, 1h)
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = parse_duration)]
    overlap: Duration,
    /// Save the token in this file instead of printing it; the file keeps its owner and group, and is not public
    ///
    /// A file that contains the token of another user, or anything but a token, is refused. `-` is standard output.
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
}

impl Args {
    pub(super) fn run(self, cluster: &ClusterArgs) -> Result<u8, Failure> {
        let Args { name, overlap, output } = self;
        let output = named_file(output);
        let overlap_ms = overlap.as_millis() as u64;
        let token = Token::new(random_secret());
        let digest = TokenDigest(token.digest());
        let mut target = cluster.target()?;
        let file = output.as_deref().map(|path| TokenFile::stage(path, &token)).transpose()?;
        let before = cluster
            .run_at(&target, async |client| add_token(client, &name, digest.clone(), file.as_ref()).await)?;
        file.map(TokenFile::publish).transpose().map_err(|Failure { message, .. }| {
            Failure::new(
                exit::MAYBE,
                format!("{message}; the earlier token is still valid, so repeat the command"),
            )
        })?;
        print_token(
            cluster.json,
            &token,
            output.as_deref(),
            json!({"user": name, "overlap_ms": overlap_ms}),
        )?;
        if is_declared(&before, &name) {
            warn(
                "Helm manages this user; put the token into its Secret, or an upgrade brings the old one back",
            );
        }
        // Users who rotate their own token switch to the new one here: if the reply is lost, the retry needs a token
        // that is still valid.
        if holder_of_token(&before, &target) == Some(&name) {
            target.token = token;
        }
        let retire = AccountChange::RetireTokens { user: name.clone(), newer: digest, overlap_ms, now_ms: 0 };
        let retired = cluster.run_at(&target, async |client| Ok(client.change_accounts(retire).await?));
        retired.map_err(|Failure { code, message }| {
            let which = if output.is_some() { "saved" } else { "printed" };
            let text =
                format!("keep the {which} token, which is valid; `quorate user list` shows the earlier ones");
            Failure::new(code, format!("{message}; {text}"))
        })?;
        if !cluster.json && !overlap.is_zero() {
            note(format_args!(
                "`quorate user list` shows until when the earlier token of {} is valid",
                shown(&name)
            ));
        }
        Ok(exit::OK)
    }
}

/// Adds the token to the user. Returns the roster from before the change.
async fn add_token(
    client: &Client,
    name: &str,
    token: TokenDigest,
    file: Option<&TokenFile>,
) -> Result<Roster, Failure> {
    let before = client.roster(false).await?;
    file.map_or(Ok(()), |file| file.check_belongs_to(name, &before))?;
    let added = client.change_accounts(AccountChange::AddToken { user: name.to_owned(), token }).await;
    added.map(|()| before).map_err(|error| {
        let remedy =
            if error.is_maybe() { "; the earlier token is still valid, so repeat the command" } else { "" };
        let Failure { code, message } = error.into();
        Failure::new(code, message + remedy)
    })
}

/// Returns the user whose native token this command presents, perhaps as a password.
fn holder_of_token<'a>(roster: &'a Roster, target: &Target) -> Option<&'a str> {
    let as_password = target.token.password().map(|(_, text)| Token::from(&*String::from_utf8_lossy(&text)));
    roster.accounts.holder_of(&roster.users, &as_password.as_ref().unwrap_or(&target.token).digest())
}
