//! A job's settings for object stores: its environment variables and its output URL.

use std::fmt;

use super::job::Job;
use super::split::is_url;

/// The schemes of the stores that can take the output of a job.
const OUTPUT_SCHEMES: [&str; 6] = ["s3", "s3a", "gs", "az", "abfs", "abfss"];
const VARIABLE_PREFIXES: [&str; 3] = ["AWS_", "GOOGLE_", "AZURE_"];
/// The names of variables with credentials contain one of these words.
const CREDENTIAL_WORDS: [&str; 5] = ["KEY", "TOKEN", "SECRET", "CREDENTIALS", "SERVICE_ACCOUNT"];

/// Returns whether an environment variable configures a store. Its value may be a secret.
pub fn is_store_variable(name: &str) -> bool {
    VARIABLE_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// The variables of a job that configure stores. They take precedence over those of the process.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct StoreVariables(pub Vec<(String, String)>);

impl StoreVariables {
    /// Returns the variables of a job.
    pub fn of(job: &Job) -> Self {
        Self(job.environment.iter().filter(|(name, _)| is_store_variable(name)).cloned().collect())
    }

    /// Returns the variables to use for reading input. They omit each store for which the process has its own
    /// credentials, because a job's credentials may be meant only for its commands, and may not allow reading its
    /// input.
    pub fn for_input(&self, names_of_process: &[String]) -> Self {
        let is_credential = |name: &&String| CREDENTIAL_WORDS.iter().any(|word| name.contains(word));
        let has_own = |prefix: &&str| {
            names_of_process.iter().filter(is_credential).any(|name| name.starts_with(prefix))
        };
        let own: Vec<&str> = VARIABLE_PREFIXES.into_iter().filter(has_own).collect();
        let applies = |name: &str| !own.iter().any(|prefix| name.starts_with(prefix));
        Self(self.0.iter().filter(|(name, _)| applies(name)).cloned().collect())
    }
}

impl fmt::Debug for StoreVariables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(name, _)| name)).finish()
    }
}

/// Checks that an output is a path, or a URL to which jobs can write. The error repeats no secret of the URL.
pub(super) fn check_output(output: &str) -> Result<(), String> {
    let Some((scheme, rest)) = output.split_once("://").filter(|_| is_url(output)) else { return Ok(()) };
    if !OUTPUT_SCHEMES.iter().any(|known| scheme.eq_ignore_ascii_case(known)) {
        let known = OUTPUT_SCHEMES.map(|scheme| format!("{scheme}://")).join(", ");
        return Err(format!("jobs cannot write to {scheme}://; name a directory, or use {known}"));
    }
    let bucket = rest.split('/').next().unwrap_or_default();
    let has_password =
        rest.split_once('@').is_some_and(|(user, _)| bucket.contains(':') && user.contains(':'));
    if has_password || rest.contains('?') {
        return Err(format!(
            "the output {scheme}://... has a password or a query (?...), which would be stored and displayed; set \
             credentials in the environment instead"
        ));
    }
    if bucket.is_empty() {
        return Err(format!("the output {output} has no bucket; write {scheme}://BUCKET/PREFIX"));
    }
    Ok(())
}
