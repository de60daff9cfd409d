//! Control characters in XML replies.
//!
//! XML 1.0 forbids them, but a file's name can have them. S3 writes them as references, such as `&#x1;`, and `s3s` fails
//! the whole reply. So they pass through `s3s` behind a mark that no client knows.

use std::sync::LazyLock;

use s3s::HttpResponse;

/// Stands for the start of a reference.
static MARK: LazyLock<String> =
    LazyLock::new(|| format!("~{:016x}", getrandom::u64().expect("the gateway got a random number at its start")));

fn is_forbidden(character: char) -> bool {
    matches!(character, ..' ' | '\u{fffe}' | '\u{ffff}') && !matches!(character, '\t' | '\n' | '\r')
}

/// Prepares a user's text for a reply, which must then go through [`with_references`].
pub fn marked(text: String) -> String {
    if !text.contains(is_forbidden) {
        return text;
    }
    let mark = |it: char| if is_forbidden(it) { format!("{}{:x};", *MARK, u32::from(it)) } else { it.into() };
    text.chars().map(mark).collect()
}

/// A key that a reply only repeats. It is left out if it would keep a strict client from parsing the reply.
pub fn repeated(key: String) -> Option<String> {
    (!key.contains(is_forbidden)).then_some(key)
}

/// Replaces the marks in a reply. An object's data is a stream, and stays as it is.
pub fn with_references(mut reply: HttpResponse) -> HttpResponse {
    if let Some(body) = reply.body().bytes()
        && let Ok(text) = str::from_utf8(&body)
        && text.contains(&*MARK)
    {
        *reply.body_mut() = text.replace(&*MARK, "&#x").into();
    }
    reply
}
