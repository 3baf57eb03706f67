//! Finds the named input of a file by its path. So the plan of a job needs no entry for each file.

use glob::Pattern;

use super::exclude::OPTIONS;
use super::{absolute, find, local_path};
use crate::logic::split::InputFile;

/// Divides an input `NAME=PATH`. Returns `None` if it has no name, or if files match it as a whole, as a partition
/// such as `year=2020` does.
pub fn split(input: &str) -> Option<(&str, &str)> {
    let (name, path) = input.split_once('=')?;
    let is_name =
        name.starts_with(char::is_alphabetic) && name.chars().all(|it| it.is_alphanumeric() || it == '_');
    let matches = || std::path::Path::new(input).exists() || find(&[input.to_owned()], &[]).is_ok();
    (is_name && !path.is_empty() && !matches()).then_some((name, path))
}

/// Returns the name of the first input that includes a file.
pub(crate) fn of_file<'a>(named_inputs: &'a [(String, String)], file: &str) -> Option<&'a str> {
    named_inputs.iter().find(|(_, input)| includes(input, file)).map(|(name, _)| name.as_str())
}

/// Returns an error unless all files of an input get its name.
pub(crate) fn check(
    named_inputs: &[(String, String)],
    name: &str,
    files: &[InputFile],
) -> Result<(), String> {
    match files.iter().find(|file| of_file(named_inputs, &file.path) != Some(name)) {
        Some(file) => Err(format!(
            "{} belongs to two inputs with different names; give each file to one input. To join a table with \
             itself, let map yield each row twice",
            file.path
        )),
        None => Ok(()),
    }
}

/// Returns whether an input is a file or a directory above it, or a pattern for one of these.
fn includes(input: &str, file: &str) -> bool {
    let segments = |path: &str| -> Vec<String> {
        let path = absolute(local_path(path).unwrap_or(path));
        path.split('/').filter(|it| !matches!(*it, "" | ".")).map(str::to_owned).collect()
    };
    let input = segments(input);
    let file = segments(file);
    // Leading directories are taken literally, even if they look like patterns.
    let common = input.iter().zip(&file).take_while(|(a, b)| a == b).count();
    let Ok(pattern) = Pattern::new(&input[common..].join("/")) else { return false };
    common == input.len()
        || (common..file.len()).any(|last| pattern.matches_with(&file[common..=last].join("/"), OPTIONS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_directories_and_patterns_include_their_files() {
        for (input, file, expected) in [
            ("/d/a.csv", "/d/a.csv", true),
            ("/d/", "/d/e/a.csv", true),
            ("/d", "/data/a.csv", false),
            ("/r[1]/u*", "/r[1]/users/a.csv", true),
            ("/d/*.csv", "/d/e/a.csv", false),
            ("/d/**/*.csv", "/d/e/a.csv", true),
            ("/d/**", "/d/a.csv", true),
            ("file:///d", "file:///d/a", true),
            ("s3://b/u-*", "s3://b/u-1", true),
            ("s3://b/u-*", "s3://b/o-1", false),
        ] {
            assert_eq!(includes(input, file), expected, "{input} {file}");
        }
    }
}
