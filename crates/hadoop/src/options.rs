//! The options of Hadoop Streaming, and the generic options of Hadoop.

use super::properties::Properties;
use crate::Error;

/// A command line, before its meaning is checked.
#[derive(Debug, Default)]
pub struct Options {
    pub help: bool,
    /// Lists of paths and patterns.
    pub(super) inputs: Vec<String>,
    pub output: Option<String>,
    pub mapper: Option<String>,
    pub combiner: Option<String>,
    pub reducer: Option<String>,
    pub(super) reducers: Option<String>,
    pub partitioner: Option<String>,
    pub(super) input_format: Option<String>,
    pub(super) output_format: Option<String>,
    /// Whether output files without lines are removed.
    pub(super) lazy_output: bool,
    pub shipped: Vec<Shipped>,
    pub(super) variables: Vec<(String, String)>,
    pub(super) properties: Properties,
    /// The options that have no effect here.
    pub(super) ignored: Vec<String>,
}

/// A file, directory or archive for the working directory of the commands.
#[derive(Debug)]
pub struct Shipped {
    pub path: String,
    /// Its name there, if that is not the last part of the path.
    pub name: Option<String>,
    pub is_archive: bool,
    /// Whether a path without a scheme is on this machine, and not in Hadoop's default file system.
    pub(super) is_local: bool,
}

impl Shipped {
    /// Parses `PATH#NAME,...`.
    pub fn list(text: &str, is_archive: bool, is_local: bool) -> impl Iterator<Item = Self> {
        text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(move |item| {
            let (path, name) = item.split_once('#').map_or((item, None), |(path, name)| (path, Some(name)));
            Self { path: path.to_owned(), name: name.map(str::to_owned), is_archive, is_local }
        })
    }
}

impl Options {
    /// Returns the number of words at the start that are generic options and their values.
    pub(super) fn count_generic(words: &[&str]) -> usize {
        let mut count = 0;
        while let Some(word) = words.get(count) {
            count += match *word {
                "-D" | "-conf" | "-fs" | "-jt" | "-files" | "-archives" | "-libjars" | "-tokenCacheFile" => 2,
                _ if word.starts_with("-D") => 1,
                _ => break,
            };
        }
        count.min(words.len())
    }

    /// Parses the words after the JAR file. Unlike Hadoop, it also accepts generic options after the others.
    pub fn parse(words: &[&str]) -> Result<Self, Error> {
        let mut options = Self::default();
        let mut words = words.iter().copied().peekable();
        while let Some(word) = words.next() {
            let Some(name) = word.strip_prefix("--").or(word.strip_prefix('-')) else {
                return Err(Error::Invalid(format!(
                    "unexpected argument {word:?}; quote a command that has arguments"
                )));
            };
            let mut value = || words.next().ok_or_else(|| Error::Invalid(format!("{word} needs a value")));
            // As in Hadoop, the first of several values counts.
            let first = |option: &mut Option<String>, value: &str| {
                option.get_or_insert_with(|| value.to_owned());
            };
            match name {
                "output" => first(&mut options.output, value()?),
                "mapper" => first(&mut options.mapper, value()?),
                "combiner" => first(&mut options.combiner, value()?),
                "reducer" => first(&mut options.reducer, value()?),
                "numReduceTasks" => first(&mut options.reducers, value()?),
                "partitioner" => first(&mut options.partitioner, value()?),
                "inputformat" => first(&mut options.input_format, value()?),
                "outputformat" => first(&mut options.output_format, value()?),
                "files" | "archives" => {
                    options.shipped.extend(Shipped::list(value()?, name == "archives", true))
                }
                "cmdenv" => options.add_variables(value()?)?,
                "D" | "jobconf" => options.properties.set(value()?),
                "fs" | "dfs" => options.properties.set(&format!("fs.defaultFS={}", value()?)),
                "io" => match value()? {
                    text if text.eq_ignore_ascii_case("text") => {}
                    other => {
                        return Err(Error::Invalid(format!(
                            "-io {other} is not supported; commands read and write text"
                        )));
                    }
                },
                "lazyOutput" => options.lazy_output = true,
                "help" | "info" => options.help = true,
                "verbose" | "debug" | "background" => options.ignored.push(word.to_owned()),
                "libjars" | "jt" | "mapdebug" | "reducedebug" | "tokenCacheFile" => {
                    value()?;
                    options.ignored.push(word.to_owned());
                }
                "conf" | "additionalconfspec" => options.properties.load(value()?)?,
                "inputreader" => {
                    return Err(Error::Invalid(format!(
                        "{word} is not supported; a record is a line of text"
                    )));
                }
                // These take any number of values, so that the shell can expand a pattern.
                "input" | "file" | "cacheFile" | "cacheArchive" => {
                    options.add_path(name, value()?);
                    while let Some(value) = words.next_if(|word| !word.starts_with('-')) {
                        options.add_path(name, value);
                    }
                }
                _ => match name.strip_prefix('D') {
                    Some(property) => options.properties.set(property),
                    None => {
                        return Err(Error::Invalid(format!(
                            "unknown option {word:?}; -help lists the options"
                        )));
                    }
                },
            }
        }
        Ok(options)
    }

    fn add_path(&mut self, option: &str, path: &str) {
        match option {
            "input" => self.inputs.push(path.to_owned()),
            "file" => {
                self.shipped.push(Shipped {
                    path: path.to_owned(),
                    name: None,
                    is_archive: false,
                    is_local: true,
                });
            }
            _ => self.shipped.extend(Shipped::list(path, option == "cacheArchive", false)),
        }
    }

    /// Adds `NAME=VALUE`, or several of them with spaces between. Hadoop also cuts off a value at a space.
    fn add_variables(&mut self, text: &str) -> Result<(), Error> {
        let parse = |text: &str| {
            let (name, value) = text.split_once('=').filter(|(name, _)| !name.is_empty())?;
            Some((name.to_owned(), value.to_owned()))
        };
        let several: Option<Vec<_>> = text.trim().split(' ').map(parse).collect();
        let variables = several.or_else(|| Some(vec![parse(text)?]));
        self.variables
            .extend(variables.ok_or_else(|| Error::Invalid(format!("-cmdenv {text:?} is not NAME=VALUE")))?);
        Ok(())
    }
}
