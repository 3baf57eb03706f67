//! Finds the directory with Hadoop's configuration.

use std::path::{Path, PathBuf};

use super::paths::FileSystem;
use super::setup;
use crate::Error;

/// The files that Hadoop reads. It accepts any property in any of them, and a later file overrides an earlier one.
const FILES: [&str; 4] = ["core-site.xml", "hdfs-site.xml", "yarn-site.xml", "mapred-site.xml"];

/// The configuration that applies before the options of a command.
#[derive(Default)]
pub struct Site {
    files: Vec<String>,
    /// Whether Hadoop's own default for `fs.defaultFS` applies, which is this machine.
    pub(super) is_standalone: bool,
}

impl Site {
    /// Takes the directory of `--config`, or else of `HADOOP_CONF_DIR`, or else the one that `setup` has created.
    pub fn find(option: Option<&str>) -> Self {
        let variable = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_dir());
        let of_home = || Some(variable("HADOOP_HOME")?.join(setup::CONFIGURATION));
        let directory = option
            .map(PathBuf::from)
            .or_else(|| variable("HADOOP_CONF_DIR"))
            .or_else(|| of_home().filter(|directory| setup::has_created(directory)));
        let Some(directory) = directory else { return Self::default() };
        let mut files = FILES.map(|name| format!("{}/{name}", directory.display())).to_vec();
        files.retain(|file| Path::new(file).exists());
        Self { files, is_standalone: !setup::has_created(&directory) }
    }

    /// Returns the options of a command after those that read the files.
    pub fn before<'a>(&'a self, options: &[&'a str]) -> Vec<&'a str> {
        self.files.iter().flat_map(|file| ["-conf", file.as_str()]).chain(options.iter().copied()).collect()
    }

    /// Returns the file system before any property is applied.
    pub fn file_system(&self) -> Result<FileSystem, Error> {
        let file_system = FileSystem::from_environment()?;
        Ok(if self.is_standalone { file_system.local() } else { file_system })
    }
}
