//! Advice for a first try of the container image.

use std::path::Path;

/// Only the image of `contrib/Containerfile` has this file.
const DEVELOPMENT_CONFIG: &str = "/usr/share/quorate/development.toml";

/// In the image, returns how to run a node that the host can reach.
pub(super) fn advice() -> Option<String> {
    Path::new(DEVELOPMENT_CONFIG).exists().then(|| {
        format!(
            "for a development node without TLS or users, run `docker run -p 127.0.0.1:7101:7101 \
             -p 127.0.0.1:7201:7201 IMAGE node --config {DEVELOPMENT_CONFIG}`"
        )
    })
}
