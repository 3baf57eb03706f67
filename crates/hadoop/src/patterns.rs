//! The syntax of Hadoop's paths and patterns.
//!
//! Each part of a pattern is matched against the names in a directory, so an empty alternative, `.` or `..` in braces
//! matches nothing. Only braces around a slash are replaced as text.

use glob::Pattern;

use crate::Error;

/// These make a pattern of a path, unless they are escaped.
const WILDCARDS: [char; 4] = ['*', '?', '[', '{'];
/// The maximum number of paths that the braces in a pattern stand for.
const MAX_ALTERNATIVES: usize = 100_000;

pub(super) fn has_wildcard(text: &str) -> bool {
    with_depth(text).any(|(_, c, _)| WILDCARDS.contains(&c))
}

/// Removes empty parts, `.`, and each `..` with the part before it. As in Hadoop, links play no role.
pub(super) fn normalize(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." if parts.last().is_some_and(|last| *last != "..") => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    let start = if path.starts_with('/') { "/" } else { "" };
    format!("{start}{}", parts.join("/"))
}

/// Divides a normalized path before its first part that has a wildcard or an escape. Returns the other parts, too.
pub(super) fn split_pattern(path: &str) -> (&str, Vec<&str>) {
    let Some(special) = path.find(|c| c == '\\' || WILDCARDS.contains(&c)) else {
        return (path, Vec::new());
    };
    let (start, rest) = path.split_at(path[..special].rfind('/').map_or(0, |slash| slash + 1));
    (start, rest.split('/').collect())
}

/// Returns a pattern without braces in the syntax of [`Pattern`].
pub(super) fn translate(part: &str) -> String {
    let mut pattern = String::new();
    let mut chars = part.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => pattern += &Pattern::escape(&chars.next().unwrap_or(c).to_string()),
            '^' if pattern.ends_with('[') => pattern.push('!'),
            '*' if pattern.ends_with('*') => {}
            _ => pattern.push(c),
        }
    }
    pattern
}

/// Returns the alternatives of a pattern for names.
pub(super) fn name_patterns(text: &str) -> Result<Vec<Pattern>, Error> {
    let parse = |one: &String| {
        Pattern::new(&translate(one))
            .map_err(|error| Error::Path(format!("invalid pattern {text:?}: {}", error.msg)))
    };
    expand_braces(text)?.iter().map(parse).collect()
}

/// Returns each character that is not escaped, with its position and the number of braces around it.
fn with_depth(text: &str) -> impl Iterator<Item = (usize, char, usize)> {
    let mut depth = 0_usize;
    let mut is_escaped = false;
    text.char_indices().filter_map(move |(at, c)| {
        if std::mem::take(&mut is_escaped) {
            return None;
        }
        is_escaped = c == '\\';
        depth = depth.saturating_sub(usize::from(c == '}'));
        let around = depth;
        depth += usize::from(c == '{');
        Some((at, c, around))
    })
}

/// Divides a list at the commas that are not in braces.
pub(super) fn split_list(list: &str) -> Vec<&str> {
    let commas = with_depth(list).filter(|(_, c, depth)| (*c, *depth) == (',', 0)).map(|(at, ..)| at);
    let mut start = 0;
    commas.chain([list.len()]).map(|end| &list[std::mem::replace(&mut start, end + 1)..end]).collect()
}

/// Returns the alternatives of a pattern with `{a,b}`, in their order.
pub(super) fn expand_braces(text: &str) -> Result<Vec<String>, Error> {
    expand(text, |_| true)
}

/// Returns the alternatives of a pattern, none of which has a slash in braces.
pub(super) fn expand_slashes(text: &str) -> Result<Vec<String>, Error> {
    expand(text, |group| group.contains('/'))
}

/// Replaces the braces whose content is selected by each of their alternatives.
fn expand(text: &str, is_selected: fn(&str) -> bool) -> Result<Vec<String>, Error> {
    let mut pending = vec![text.to_owned()];
    let mut expanded = Vec::new();
    while let Some(next) = pending.pop() {
        let groups = groups(&next)
            .ok_or_else(|| Error::Path(format!("invalid pattern {text:?}: a brace is not closed")))?;
        let Some((open, close)) = groups.into_iter().find(|(open, close)| is_selected(&next[*open..*close]))
        else {
            expanded.push(next);
            continue;
        };
        let alternatives = split_list(&next[open + 1..close]).into_iter().rev();
        pending.extend(alternatives.map(|one| format!("{}{one}{}", &next[..open], &next[close + 1..])));
        if pending.len() + expanded.len() > MAX_ALTERNATIVES {
            return Err(Error::Path(format!(
                "the pattern {text:?} has more than {MAX_ALTERNATIVES} alternatives; use *"
            )));
        }
    }
    Ok(expanded)
}

/// Returns the positions of the outermost pairs of braces, or `None` if one is not closed.
fn groups(text: &str) -> Option<Vec<(usize, usize)>> {
    let mut groups = Vec::new();
    let mut open = None;
    for (at, c, depth) in with_depth(text) {
        match (c, depth) {
            ('{', 0) => open = Some(at),
            ('}', 0) => groups.extend(open.take().map(|open| (open, at))),
            _ => {}
        }
    }
    open.is_none().then_some(groups)
}
