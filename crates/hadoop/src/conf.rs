//! Reads the properties in a configuration file of Hadoop, which is a small subset of XML.

use crate::Error;

/// A `<property>` of a file, or a property of the command line.
#[derive(Debug, Default)]
pub(super) struct Setting {
    /// The name as the user wrote it, for messages.
    pub(super) name: String,
    pub(super) value: String,
    /// Later files cannot change it.
    pub(super) is_final: bool,
}

impl Setting {
    /// Takes an attribute of the property, or the text of an element in it.
    fn set(&mut self, field: &str, text: String) {
        match field {
            "name" => self.name = text.trim().to_owned(),
            "value" => self.value = text,
            "final" => self.is_final = text == "true",
            _ => {}
        }
    }
}

/// Returns the properties in their order. As in Hadoop, those without a value do not count.
pub(super) fn parse(xml: &str) -> Result<Vec<Setting>, Error> {
    let mut settings = Vec::new();
    let mut setting = Setting::default();
    let mut open = Vec::new();
    let mut text = String::new();
    let xml = xml.replace("\r\n", "\n");
    let mut rest = xml.as_str();
    let mut has_root = false;
    while let Some((before, markup)) = rest.split_once('<') {
        let line = || xml[..xml.len() - markup.len()].matches('\n').count() + 1;
        let invalid = |what: String| Error::Invalid(format!("line {}: {what}", line()));
        let in_line = |error: Error| invalid(error.to_string());
        let until = |end: &str| markup.split_once(end).ok_or_else(|| invalid(format!("{end} is missing")));
        text += &unescape(before).map_err(in_line)?;
        if markup.starts_with("!--") {
            rest = until("-->")?.1;
        } else if markup.starts_with("![CDATA[") {
            let (data, after) = until("]]>")?;
            text += &data["![CDATA[".len()..];
            rest = after;
        } else if markup.starts_with(['?', '!']) {
            rest = until(">")?.1;
        } else {
            let (tag, after) =
                markup.split_at(tag_length(markup).ok_or_else(|| invalid("> is missing".into()))?);
            rest = &after[1..];
            let inner = tag.trim_matches('/').trim_end();
            let (name, attributes) = inner.split_once(char::is_whitespace).unwrap_or((inner, ""));
            if name.rsplit(':').next() == Some("include") {
                return Err(invalid(format!("<{name}> is not supported; name each file with -conf")));
            }
            if !tag.starts_with('/') {
                has_root |= name == "configuration";
                open.push(name);
                text.clear();
                if name == "property" {
                    setting = from_attributes(attributes).map_err(in_line)?;
                }
            }
            if tag.starts_with('/') || tag.ends_with('/') {
                if open.pop() != Some(name) {
                    return Err(invalid(format!("</{name}> closes another element")));
                }
                setting.set(name, std::mem::take(&mut text));
                if name == "property" && !setting.value.is_empty() {
                    settings.push(std::mem::take(&mut setting));
                }
            }
        }
    }
    match open.last() {
        Some(name) => Err(Error::Invalid(format!("<{name}> is not closed"))),
        None if has_root => Ok(settings),
        None => Err(Error::invalid("it has no element <configuration>")),
    }
}

/// Returns the position of the first `>` that is not in quotes.
fn tag_length(markup: &str) -> Option<usize> {
    let mut quote = None;
    markup.find(|c| {
        match quote {
            None if c == '"' || c == '\'' => quote = Some(c),
            Some(open) if c == open => quote = None,
            _ => {}
        }
        quote.is_none() && c == '>'
    })
}

fn from_attributes(mut attributes: &str) -> Result<Setting, Error> {
    let mut setting = Setting::default();
    while let Some((name, rest)) = attributes.split_once('=') {
        let mut chars = rest.trim_start().chars();
        let quote = chars.next().filter(|c| ['"', '\''].contains(c));
        let parts = quote.and_then(|quote| chars.as_str().split_once(quote));
        let (value, rest) =
            parts.ok_or_else(|| Error::Invalid(format!("the value of {} is not in quotes", name.trim())))?;
        setting.set(name.trim(), unescape(value)?);
        attributes = rest;
    }
    Ok(setting)
}

fn unescape(text: &str) -> Result<String, Error> {
    let character = |name: &str| match name {
        "lt" => Some('<'),
        "gt" => Some('>'),
        "amp" => Some('&'),
        "quot" => Some('"'),
        "apos" => Some('\''),
        _ => char::from_u32(match name.strip_prefix("#x") {
            Some(digits) => u32::from_str_radix(digits, 16).ok()?,
            None => name.strip_prefix('#')?.parse().ok()?,
        }),
    };
    let mut parts = text.split('&');
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let known = part.split_once(';').and_then(|(name, rest)| Some((character(name)?, rest)));
        let (c, rest) = known.ok_or_else(|| Error::invalid("an & begins no known entity; write &amp;"))?;
        plain.push(c);
        plain += rest;
    }
    Ok(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(value: &str) -> String {
        format!("<configuration><property><name>a</name><value>{value}</value></property></configuration>")
    }

    fn value(xml: &str) -> String {
        parse(xml).expect(xml).pop().expect("the file must have a property").value
    }

    #[test]
    fn what_precedes_the_configuration_is_ignored() {
        for start in [
            "\u{feff}<?xml version='1.0' encoding='ISO-8859-1'?>\r\n",
            "\n<!-- License -->\n<?xml version='1.0'?>",
            "<?xml-stylesheet type='text/xsl' href='configuration.xsl'?>",
            "<!DOCTYPE configuration SYSTEM 'missing.dtd'>",
            "<!DOCTYPE configuration [<!ELEMENT name (#PCDATA)><!ENTITY unused 'x'>]>",
            "<!----- run with --verbose ----->",
        ] {
            assert_eq!(value(&format!("{start}{}", file("1"))), "1");
        }
    }

    #[test]
    fn a_value_is_all_the_text_of_its_element() {
        for (written, expected) in [
            ("\t", "\t"),
            (" a\r\nb ", " a\nb "),
            ("&#13;&#10;&#x9;&quot;&apos;&amp;lt;", "\r\n\t\"'&lt;"),
            ("a<!-- <![CDATA[ -- -->b", "ab"),
            ("a<![CDATA[<!-- - --><?xml &]]>b", "a<!-- - --><?xml &b"),
        ] {
            assert_eq!(value(&file(written)), expected);
        }
    }

    #[test]
    fn errors_say_where_and_what() {
        let no_configuration = "it has no element <configuration>";
        let include = "\n<xi:include xmlns:xi='http://www.w3.org/2001/XInclude' href='a.xml'/>";
        let external = format!("<!DOCTYPE configuration [<!ENTITY e SYSTEM 'a.xml'>]>{}", file("&e;"));
        for (xml, expected) in [
            (String::new(), no_configuration),
            ("a=b".to_owned(), no_configuration),
            ("<other/>".to_owned(), no_configuration),
            ("<configuration>".to_owned(), "<configuration> is not closed"),
            ("<configuration>\n<property></name>".to_owned(), "line 2: </name> closes another element"),
            ("<configuration><xi:include href='a.xml'/>".to_owned(), "line 1: <xi:include> is not supported"),
            (file(include), "line 2: <xi:include> is not supported"),
            (file("\na & b"), "line 2: an & begins no known entity"),
            (external, "line 1: an & begins no known entity"),
            ("<configuration><property name=a/>".to_owned(), "line 1: the value of name is not in quotes"),
            (file("<!--"), "line 1: --> is missing"),
        ] {
            let error = parse(&xml).expect_err(&xml).to_string();
            assert!(error.contains(expected), "{xml}: {error}");
        }
    }

    /// A strict parser refuses or changes all of these, but released programs have read them.
    #[test]
    fn separators_and_loose_xml_are_read_as_written() {
        for (property, expected) in [
            ("<property><name>a</name><value>&#1;</value></property>", "\u{1}"),
            ("<property><name>a</name><value>\u{1}</value></property>", "\u{1}"),
            ("<property name='a' value='\t'/>", "\t"),
            ("<property name='a' value='sort <in'/>", "sort <in"),
            ("<!-- run with --verbose --><property name='a' value='1'/>", "1"),
        ] {
            let xml = format!("\n<?xml version='1.0'?><configuration>{property}</configuration>");
            assert_eq!(parse(&xml).expect(&xml)[0].value, expected);
        }
    }
}
