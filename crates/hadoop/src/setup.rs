//! hadoop setup: creates the directory that scripts and libraries expect in `HADOOP_HOME`.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use super::paths::{ROOT_VARIABLE, hadoop_user, utf8};
use super::{HADOOP_VERSION, NAMES};
use crate::Error;

/// The directory for Hadoop's configuration, below `HADOOP_HOME`.
pub(super) const CONFIGURATION: &str = "etc/hadoop";
const LIBRARIES: &str = "share/hadoop/tools/lib";

fn jar(home: &Path) -> PathBuf {
    home.join(LIBRARIES).join(format!("hadoop-streaming-{HADOOP_VERSION}.jar"))
}

/// Whether this command has created a directory for the configuration. No real Hadoop has an empty JAR file.
pub(super) fn has_created(configuration: &Path) -> bool {
    let Ok(directory) = fs::canonicalize(configuration) else { return false };
    let Some(home) = directory.ancestors().nth(2) else { return false };
    directory.ends_with(CONFIGURATION) && jar(home).metadata().is_ok_and(|found| found.len() == 0)
}

/// Creates what is missing, and returns the commands for the shell that select it.
pub fn run(home: &str) -> Result<String, Error> {
    let cannot = |error: io::Error| Error::Path(format!("cannot set up {home}: {error}"));
    let home = std::path::absolute(home).map_err(cannot)?;
    let root = std::env::var_os(ROOT_VARIABLE).filter(|root| !root.is_empty());
    let root = root.map_or(Ok(home.join("hdfs")), std::path::absolute).map_err(cannot)?;
    create(&home, &root).map_err(cannot)?;
    let quote = |path: &Path| shlex::try_join([utf8(path)?.as_str()]).map_err(Error::path);
    let home = quote(&home)?;
    let root = quote(&root)?;
    Ok(format!(
        "export HADOOP_HOME={home}\nexport {ROOT_VARIABLE}={root}\nexport PATH=\"$HADOOP_HOME/bin:$PATH\""
    ))
}

fn create(home: &Path, root: &Path) -> io::Result<()> {
    let program = std::env::current_exe()?;
    let links = NAMES.map(|name| home.join("bin").join(name));
    // A link to a program of the same name is left from another release.
    let is_own =
        |link: &Path| fs::canonicalize(link).ok().is_none_or(|to| to.file_name() == program.file_name());
    if let Some(other) = links.iter().find(|link| link.exists() && !(link.is_symlink() && is_own(link))) {
        return Err(io::Error::other(format!(
            "{} is another program; choose a new directory",
            other.display()
        )));
    }
    let libraries = home.join(LIBRARIES);
    let user = root.join("user").join(hadoop_user());
    for directory in [&home.join("bin"), &home.join(CONFIGURATION), &libraries, &user] {
        fs::create_dir_all(directory)?;
    }
    for link in links {
        if link.is_symlink() {
            fs::remove_file(&link)?;
        }
        symlink(&program, link)?;
    }
    File::options().append(true).create(true).open(jar(home)).map(drop)
}
