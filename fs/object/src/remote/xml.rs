//! Reads a response into a tree. Text is kept exactly, because white space in an object key is significant.

use quick_xml::Reader;
use quick_xml::events::{BytesStart, Event};

/// No response that is read here nests deeper.
const DEPTH_MAX: usize = 16;

/// An XML element.
#[derive(Debug, Default)]
pub(super) struct Element {
    pub name: String,
    pub text: String,
    /// Whether Azure has percent-encoded the text.
    pub encoded: bool,
    pub children: Vec<Element>,
}

impl Element {
    /// Returns the root element, or `None` if the document is malformed or incomplete.
    pub fn parse(document: &[u8]) -> Option<Self> {
        let document = String::from_utf8_lossy(document);
        let mut reader = Reader::from_str(&document);
        let mut open = vec![Self::default()];
        loop {
            match reader.read_event().ok()? {
                Event::Start(_) if open.len() > DEPTH_MAX => return None,
                Event::Start(start) => open.push(Self::of(&start)),
                Event::Empty(start) => open.last_mut()?.children.push(Self::of(&start)),
                Event::End(_) => {
                    let closed = open.pop()?;
                    if open.len() == 1 {
                        return Some(closed);
                    }
                    open.last_mut()?.children.push(closed);
                }
                Event::Text(text) => open.last_mut()?.text.push_str(&text),
                Event::CData(text) => open.last_mut()?.text.push_str(&text),
                Event::GeneralRef(name) => open.last_mut()?.text.push(resolve(&name)?),
                Event::Eof => return None,
                _ => {}
            }
        }
    }

    fn of(start: &BytesStart<'_>) -> Self {
        let name = start.local_name().as_ref().to_owned();
        let encoded = matches!(start.try_get_attribute("Encoded"), Ok(Some(flag)) if flag.value == "true");
        Self { name, encoded, ..Self::default() }
    }

    pub fn child(&self, name: &str) -> Option<&Self> {
        self.children.iter().find(|child| child.name == name)
    }

    /// Returns the text of a child, unless it is missing or empty.
    pub fn text_of(&self, name: &str) -> Option<&str> {
        self.child(name).map(|child| child.text.as_str()).filter(|text| !text.is_empty())
    }
}

/// Resolves a reference. Stores write control characters as numbers, even those that XML forbids.
fn resolve(name: &str) -> Option<char> {
    match name {
        "amp" => Some('&'),
        "lt" => Some('<'),
        "gt" => Some('>'),
        "quot" => Some('"'),
        "apos" => Some('\''),
        _ => char::from_u32(match name.strip_prefix("#x") {
            Some(hex) => u32::from_str_radix(hex, 16).ok()?,
            None => name.strip_prefix('#')?.parse().ok()?,
        }),
    }
}
