//! Reads etcd's configuration file.

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};

use super::flags::{self, Flag, Treatment};
use super::given::Given;
use crate::node::exit::Failure;

/// The size limit of a document in which each alias counts as what it stands for.
const MAX_BYTES: usize = 1 << 20;
/// etcd's own settings need three levels.
const MAX_DEPTH: usize = 16;

/// The keys in the two sections for TLS, with their flags for clients and for peers.
const SECURITY: &[(&str, [&str; 2])] = &[
    ("cert-file", ["cert-file", "peer-cert-file"]),
    ("key-file", ["key-file", "peer-key-file"]),
    ("client-cert-file", ["client-cert-file", "peer-client-cert-file"]),
    ("client-key-file", ["client-key-file", "peer-client-key-file"]),
    ("client-cert-auth", ["client-cert-auth", "peer-client-cert-auth"]),
    ("trusted-ca-file", ["trusted-ca-file", "peer-trusted-ca-file"]),
    ("auto-tls", ["auto-tls", "peer-auto-tls"]),
    ("allowed-cn", [CLIENT_NAMES, "peer-cert-allowed-cn"]),
    ("allowed-hostname", ["client-cert-allowed-hostname", "peer-cert-allowed-hostname"]),
    ("skip-client-san-verification", [CLIENT_ADDRESSES, "peer-skip-client-san-verification"]),
];
const SECTIONS: [&str; 2] = ["client-transport-security", "peer-transport-security"];

/// The common names that clients may have. Only the file can set them.
pub(super) const CLIENT_NAMES: &str = "client-cert-allowed-cn";

/// etcd reads this for clients, too, but never compares their addresses.
const CLIENT_ADDRESSES: &str = "client-skip-client-san-verification";

/// Fields of etcd's configuration that a file can set by their names in Go, with the flags for their revocation lists.
/// No other key of a file sets those lists in etcd.
const TLS_FIELDS: [(&str, &str); 2] =
    [("clienttlsinfo", "client-crl-file"), ("peertlsinfo", "peer-crl-file")];

/// Keys without a flag, which Quorate does not need.
const IGNORED: [&str; 3] =
    ["socket-options", "grpc-additional-server-options", "experimental-snapshot-catch-up-entries"];

enum Node {
    Null,
    Text(String),
    List(Vec<Rc<Node>>),
    Map(Vec<Entry>),
}

#[derive(Clone)]
struct Entry {
    key: String,
    line: usize,
    value: Rc<Node>,
}

/// Sets the flags that a file has.
pub(super) fn read(text: &str, path: &Path, given: &mut Given) -> Result<(), Failure> {
    let invalid = |problem: String| Failure::usage(format!("configuration {}: {problem}", path.display()));
    let root = parse(text).map_err(invalid)?;
    let entries = match root.as_deref() {
        Some(Node::Map(entries)) => entries,
        // With the defaults, a member whose file was cut off would serve a new, empty cluster.
        _ => return Err(invalid("it has no settings; write lines such as `name: default`".to_owned())),
    };
    let mut file = File { path, given };
    entries.iter().try_for_each(|entry| file.top_level(entry))
}

struct File<'a> {
    path: &'a Path,
    given: &'a mut Given,
}

impl File<'_> {
    fn origin(&self, entry: &Entry) -> String {
        format!("{} ({}, line {})", entry.key.escape_debug(), self.path.display(), entry.line)
    }

    fn top_level(&mut self, entry: &Entry) -> Result<(), Failure> {
        let key = entry.key.as_str();
        if let Some(side) = SECTIONS.iter().position(|section| *section == key) {
            return self.entries(entry)?.iter().try_for_each(|inner| self.security(side, inner));
        }
        if key == "discovery-config" {
            return self.discovery(entry);
        }
        if let Some(side) = TLS_FIELDS.iter().position(|(field, _)| *field == key) {
            return self.entries(entry)?.iter().try_for_each(|inner| self.tls_field(side, inner));
        }
        if key == "hostwhitelist" {
            let origin = self.origin(entry);
            return Err(Failure::usage(format!(
                "{origin} is not supported: write `host-whitelist: HOST,...`"
            )));
        }
        let nested = |(inner, flags): &(&str, [&str; 2])| {
            Some(format!("write {inner} below {}", SECTIONS[flags.iter().position(|flag| *flag == key)?]))
        };
        if IGNORED.contains(&key) {
            self.given.ignored.push(self.origin(entry));
        } else if let Some(remedy) = SECURITY.iter().find_map(nested) {
            self.unknown(entry, Some(remedy));
        } else if flags::find(key).is_some() {
            self.set(key, entry)?;
        } else {
            let is_section = |section: &&str| strsim::levenshtein(section, key) <= 4;
            let known =
                SECTIONS.into_iter().find(is_section).map(str::to_owned).or_else(|| flags::closest(key));
            self.unknown(entry, known.map(|known| format!("did you mean {known}?")));
        }
        Ok(())
    }

    /// Finds the endpoints of discovery, which etcd has below `client`. If they were ignored, each member would start a
    /// cluster of its own.
    fn discovery(&mut self, section: &Entry) -> Result<(), Failure> {
        for entry in self.entries(section)? {
            match (entry.key.as_str(), &*entry.value) {
                ("client", Node::Map(_)) => self.discovery(entry)?,
                ("endpoints", _) => self.set("discovery-endpoints", entry)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn security(&mut self, side: usize, entry: &Entry) -> Result<(), Failure> {
        match SECURITY.iter().find(|(key, _)| *key == entry.key) {
            Some((_, flags)) if flags[side] == CLIENT_ADDRESSES => {}
            Some((_, flags)) => return self.set(flags[side], entry),
            None => {
                let keys: Vec<&str> = SECURITY.iter().map(|(key, _)| *key).collect();
                self.unknown(entry, Some(format!("the keys of {} are {}", SECTIONS[side], keys.join(", "))));
            }
        }
        Ok(())
    }

    /// The other fields may restrict access, too, so none is ignored.
    fn tls_field(&mut self, side: usize, entry: &Entry) -> Result<(), Failure> {
        if entry.key == "crlfile" {
            return self.set(TLS_FIELDS[side].1, entry);
        }
        let origin = self.origin(entry);
        Err(Failure::usage(format!("{origin} is not supported: use the keys of {} instead", SECTIONS[side])))
    }

    /// etcd ignores unknown keys, so files that work with it have some.
    fn unknown(&mut self, entry: &Entry, remedy: Option<String>) {
        let remedy = remedy.map(|remedy| format!("; {remedy}")).unwrap_or_default();
        let warning = format!("the unknown key {} is ignored, as in etcd{remedy}", self.origin(entry));
        self.given.warnings.push(warning);
    }

    fn entries<'e>(&self, entry: &'e Entry) -> Result<&'e [Entry], Failure> {
        match &*entry.value {
            Node::Map(entries) => Ok(entries),
            Node::Null => Ok(&[]),
            Node::Text(text) if text.is_empty() => Ok(&[]),
            _ => Err(Failure::usage(format!("{}: expected indented lines with keys", self.origin(entry)))),
        }
    }

    fn set(&mut self, name: &str, entry: &Entry) -> Result<(), Failure> {
        fn text(node: &Node) -> Option<&str> {
            match node {
                Node::Null => Some(""),
                Node::Text(text) => Some(text.trim()),
                Node::List(_) | Node::Map(_) => None,
            }
        }
        let items: Option<Vec<&str>> = match &*entry.value {
            Node::List(items) => items.iter().map(|item| text(item)).collect(),
            node => text(node).map(|text| vec![text]),
        };
        let origin = self.origin(entry);
        let items =
            items.ok_or_else(|| Failure::usage(format!("{origin}: expected a value, but found keys")))?;
        let without_flag = Flag::value(CLIENT_NAMES, Treatment::Honoured);
        let flag = flags::find(name).unwrap_or(without_flag);
        let has_value = items.iter().any(|item| !item.is_empty());
        match &*entry.value {
            Node::List(_) if has_value => self.given.set_list(flag, &items, origin),
            // Only for this key does etcd tell an empty text from the default.
            Node::Text(_) if has_value || name == "auth-token" => self.given.set(flag, items[0], origin),
            _ => {}
        }
        Ok(())
    }
}

/// Returns the first document. etcd ignores all others, whose restrictions would then be missing without notice.
fn parse(text: &str) -> Result<Option<Rc<Node>>, String> {
    let is_damaged = |line: &str| line.chars().any(|c| c.is_control() && c != '\t');
    if let Some(position) = text.lines().position(is_damaged) {
        return Err(format!("line {}: it has a control character; is the file damaged?", position + 1));
    }
    let mut reader =
        Reader { parser: Parser::new_from_str(text), anchors: BTreeMap::new(), bytes: 0, line: 1 };
    // The starts of the stream and of the document.
    if !matches!((reader.event()?, reader.event()?), (_, Event::DocumentStart(_))) {
        return Ok(None);
    }
    let root = reader.node(0)?;
    // The parser notices only here if the document goes on after its value.
    reader.event()?;
    while let Event::DocumentStart(_) = reader.event()? {
        let problem = reader
            .problem("a second document begins, which would be ignored; remove it, or the `---` before it");
        if !matches!(reader.node(0)?.as_deref(), Some(Node::Null)) {
            return Err(problem);
        }
        reader.event()?;
    }
    Ok(root)
}

struct Reader<'t> {
    parser: Parser<'t, StrInput<'t>>,
    /// Each node that has an anchor, with its size.
    anchors: BTreeMap<usize, (Rc<Node>, usize)>,
    bytes: usize,
    /// The line of the last event.
    line: usize,
}

impl<'t> Reader<'t> {
    fn problem(&self, what: &str) -> String {
        format!("line {}: {what}", self.line)
    }

    fn event(&mut self) -> Result<Event<'t>, String> {
        match self.parser.next_event() {
            None => Ok(Event::StreamEnd),
            Some(Err(error)) => {
                Err(format!("line {}: malformed YAML: {}", error.marker().line(), error.info()))
            }
            Some(Ok((event, span))) => {
                self.line = span.start.line();
                Ok(event)
            }
        }
    }

    fn count(&mut self, bytes: usize) -> Result<(), String> {
        self.bytes += bytes;
        if self.bytes > MAX_BYTES {
            Err(self.problem("with its aliases, it is larger than 1 MiB"))
        } else {
            Ok(())
        }
    }

    /// Returns `None` at the end of a list or map.
    fn node(&mut self, depth: usize) -> Result<Option<Rc<Node>>, String> {
        if depth > MAX_DEPTH {
            return Err(self.problem("it is nested too deeply for a file of etcd"));
        }
        let before = self.bytes;
        let (node, anchor) = match self.event()? {
            Event::Alias(anchor) => {
                let found = self.anchors.get(&anchor).cloned();
                let (node, bytes) =
                    found.ok_or_else(|| self.problem("an alias stands within its own anchor"))?;
                return self.count(bytes).map(|()| Some(node));
            }
            Event::Scalar(text, style, anchor, _) => {
                self.count(text.len())?;
                let is_null =
                    style == ScalarStyle::Plain && ["", "~", "null", "Null", "NULL"].contains(&&*text);
                (if is_null { Node::Null } else { Node::Text(text.into_owned()) }, anchor)
            }
            Event::SequenceStart(anchor, _) => {
                let items = std::iter::from_fn(|| self.node(depth + 1).transpose());
                (Node::List(items.collect::<Result<_, _>>()?), anchor)
            }
            Event::MappingStart(anchor, _) => (Node::Map(self.entries(depth + 1)?), anchor),
            _ => return Ok(None),
        };
        self.count(1)?;
        let node = Rc::new(node);
        if anchor != 0 {
            self.anchors.insert(anchor, (node.clone(), self.bytes - before));
        }
        Ok(Some(node))
    }

    /// Returns the entries of a map. Of those with the same key, the last one counts.
    fn entries(&mut self, depth: usize) -> Result<Vec<Entry>, String> {
        let mut merged = Vec::new();
        let mut own = Vec::new();
        while let Some(key) = self.node(depth)? {
            let key = match &*key {
                Node::Null => "",
                Node::Text(key) => key.as_str(),
                Node::List(_) | Node::Map(_) => return Err(self.problem("a key must be a word")),
            };
            let line = self.line;
            let value = self.node(depth)?.ok_or_else(|| self.problem("a key has no value"))?;
            if key != "<<" {
                own.push(Entry { key: key.to_lowercase(), line, value });
                continue;
            }
            let maps = if let Node::List(maps) = &*value { &maps[..] } else { std::slice::from_ref(&value) };
            for map in maps.iter().rev() {
                let Node::Map(entries) = &**map else { return Err(self.problem("only maps can be merged")) };
                merged.extend_from_slice(entries);
            }
        }
        let by_key: BTreeMap<_, _> =
            merged.into_iter().chain(own).map(|entry| (entry.key.clone(), entry)).collect();
        Ok(by_key.into_values().collect())
    }
}

#[cfg(test)]
mod tests {
    /// YAML 1.2 forbids the first form, although etcd accepts it.
    #[test]
    fn a_quoted_item_must_continue_with_indentation() {
        assert!(super::parse("log-outputs:\n- \"std\\\nerr\"\n").is_err());
        assert_eq!(super::parse("log-outputs:\n- \"std\\\n  err\"\n").err(), None);
    }
}
