//! Reads the properties in a configuration file of Hadoop.

use roxmltree::{Document, Node, ParsingOptions};

use crate::Error;

const NO_CONFIGURATION: &str = "it has no element <configuration>";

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
    let xml = repair(xml);
    let options = ParsingOptions { allow_dtd: true, ..ParsingOptions::default() };
    let document = Document::parse_with_options(&xml, options).map_err(|error| explain(&error, &xml))?;
    let elements = |name: &'static str| document.descendants().filter(move |node| node.has_tag_name(name));
    if let Some(include) = elements("include").next() {
        let start = include.range().start;
        let tag = xml[start + 1..].split(|c: char| c.is_whitespace() || c == '/' || c == '>').next();
        return Err(unsupported_include(document.text_pos_at(start).row, tag.unwrap_or("include")));
    }
    if elements("configuration").next().is_none() {
        return Err(Error::invalid(NO_CONFIGURATION));
    }
    Ok(elements("property").map(read_property).filter(|setting| !setting.value.is_empty()).collect())
}

fn read_property(property: Node<'_, '_>) -> Setting {
    let mut setting = Setting::default();
    for attribute in property.attributes() {
        setting.set(attribute.name(), attribute.value().to_owned());
    }
    for field in property.descendants().filter(Node::is_element) {
        // A comment splits a text into several nodes.
        let text = field.children().filter(Node::is_text).filter_map(|node| node.text());
        setting.set(field.tag_name().name(), text.collect());
    }
    setting
}

/// Hides two common mistakes that earlier releases accept: `--` in a comment, and an XML declaration that is not at the
/// very start. All positions stay the same.
fn repair(xml: &str) -> String {
    let mut repaired = String::with_capacity(xml.len());
    let mut rest = xml;
    while let Some((before, markup)) = rest.split_once('<') {
        repaired.extend([before, "<"]);
        rest = if let Some(comment) = markup.strip_prefix("!--") {
            let (comment, after) = split_before(comment, "-->");
            repaired.extend(["!--", &comment.replace('-', " ")]);
            after
        } else if let Some(after) = markup.strip_prefix("?xml") {
            // With another name it is a processing instruction, which may be anywhere.
            repaired += "?any";
            after
        } else if markup.starts_with("![CDATA[") {
            let (data, after) = split_before(markup, "]]>");
            repaired += data;
            after
        } else {
            markup
        };
    }
    repaired + rest
}

fn split_before<'a>(text: &'a str, end: &str) -> (&'a str, &'a str) {
    text.split_at(text.find(end).unwrap_or(text.len()))
}

/// Says what to change in a file that is not valid XML.
fn explain(error: &roxmltree::Error, xml: &str) -> Error {
    use roxmltree::Error as Xml;

    let line = error.pos().row;
    Error::Invalid(match error {
        _ if !xml.contains("<configuration") => NO_CONFIGURATION.to_owned(),
        Xml::UnknownNamespace(prefix, _) if xml.contains(&format!("<{prefix}:include")) => {
            return unsupported_include(line, &format!("{prefix}:include"));
        }
        Xml::UnexpectedCloseTag(_, name, _) => format!("line {line}: </{name}> closes another element"),
        Xml::UnclosedRootNode => "<configuration> is not closed".to_owned(),
        Xml::UnknownEntityReference(..) | Xml::MalformedEntityReference(_) => {
            format!(
                "line {line}: an & begins no known entity; write &amp;, or set a control character with -D"
            )
        }
        _ => format!("it is not valid XML: {error}"),
    })
}

fn unsupported_include(line: u32, tag: &str) -> Error {
    Error::Invalid(format!("line {line}: <{tag}> is not supported; name each file with -conf"))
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
        let include = "\n<xi:include xmlns:xi='http://www.w3.org/2001/XInclude' href='a.xml'/>";
        let external = format!("<!DOCTYPE configuration [<!ENTITY e SYSTEM 'a.xml'>]>{}", file("&e;"));
        for (xml, expected) in [
            (String::new(), NO_CONFIGURATION),
            ("a=b".to_owned(), NO_CONFIGURATION),
            ("<other/>".to_owned(), NO_CONFIGURATION),
            ("<configuration>".to_owned(), "<configuration> is not closed"),
            ("<configuration>\n<property></name>".to_owned(), "line 2: </name> closes another element"),
            ("<configuration><xi:include href='a.xml'/>".to_owned(), "line 1: <xi:include> is not supported"),
            (file(include), "line 2: <xi:include> is not supported"),
            (file("\na & b"), "line 2: an & begins no known entity"),
            (file("&#1;"), "set a control character with -D"),
            (external, "line 1: an & begins no known entity"),
            (file("<a b=c/>"), "it is not valid XML: expected a quote not 'c' at 1:52"),
            (file("<!--"), "it is not valid XML"),
        ] {
            let error = parse(&xml).expect_err(&xml).to_string();
            assert!(error.contains(expected), "{xml}: {error}");
        }
    }
}
