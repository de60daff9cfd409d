//! Reads the text of a credentials file into named values, in the formats that S3 and Azure tools write.
//!
//! No error repeats anything from the file except the names of its profiles.

use std::collections::BTreeMap;

use configparser::ini::Ini;
use serde_json::Value;

/// The values of one profile. Names are in lower case, without punctuation and without an `aws` in front.
#[derive(Default)]
pub struct Profile(BTreeMap<String, String>);

impl Profile {
    fn set(&mut self, name: &str, value: &str) {
        let name: String = name.chars().filter(char::is_ascii_alphanumeric).map(|c| c.to_ascii_lowercase()).collect();
        self.0.insert(name.trim_prefix("aws").to_owned(), value.to_owned());
    }

    /// Returns the first value that is not empty among those with these names.
    pub fn get(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.0.get(*name).filter(|value| !value.is_empty())).map(String::as_str)
    }
}

/// Returns the profile called `wanted`, or else the default one or the only one.
pub fn select(text: &str, wanted: Option<&str>) -> Result<Profile, String> {
    let mut profiles = match text.trim_start().starts_with('{') {
        true => BTreeMap::from([(DEFAULT.to_owned(), json(text)?)]),
        false => csv(text).unwrap_or_else(|| ini(text))?,
    };
    let services: BTreeMap<_, _> = profiles.extract_if(.., |name, _| name.starts_with(SERVICES)).collect();
    let names = profiles.keys().map(|name| name.escape_debug().to_string()).collect::<Vec<_>>().join(", ");
    let mut profile = match wanted {
        _ if profiles.is_empty() => Err("is empty: it needs access_key=... and secret_key=...".to_owned()),
        Some(name) => profiles.remove(name).ok_or_else(|| format!("has no profile '{name}'; it has: {names}")),
        None => {
            let only = if profiles.len() == 1 { profiles.pop_first().map(|(_, profile)| profile) } else { None };
            only.or_else(|| profiles.remove(DEFAULT))
                .ok_or_else(|| format!("has no default profile: choose one with --profile, of {names}"))
        }
    }?;
    if let Some(name) = profile.get(&["services"]) {
        let lacking = "lacks the [services] section that the profile names: add it, or an endpoint_url instead";
        if let Some(url) = services.get(&format!("{SERVICES}{name}")).ok_or(lacking)?.get(&["s3endpointurl"]) {
            profile.set("endpoint_url_s3", url);
        }
    }
    Ok(profile)
}

const DEFAULT: &str = "default";
/// The start of the name of an AWS section that has the settings of each service.
const SERVICES: &str = "services ";

/// Reads the output of `aws sts`, `aws iam create-access-key`, `radosgw-admin user create` and MinIO's console.
fn json(text: &str) -> Result<Profile, String> {
    let whole: Value =
        serde_json::from_str(text).map_err(|error| format!("has invalid JSON in line {}", error.line()))?;
    if whole["keys"].as_array().is_some_and(|keys| keys.len() > 1) {
        return Err("has several key pairs: leave only one in \"keys\"".to_owned());
    }
    let nested = [&whole["Credentials"], &whole["AccessKey"], &whole["keys"][0]].into_iter().find_map(Value::as_object);
    let mut profile = Profile::default();
    for (name, value) in nested.or(whole.as_object()).into_iter().flatten() {
        // MinIO's "url" is that of its console, not an endpoint.
        if let Some(value) = value.as_str().filter(|_| name != "url") {
            profile.set(name, value);
        }
    }
    Ok(profile)
}

/// Reads the table that the AWS console offers for download. Each row is a profile, named after its user.
fn csv(text: &str) -> Option<Result<BTreeMap<String, Profile>, String>> {
    // A spreadsheet saves with the separator of its language, and only the right one yields this column.
    b",;\t".iter().find_map(|&separator| {
        let mut reader = csv::ReaderBuilder::new();
        reader.delimiter(separator).has_headers(false).flexible(true).trim(csv::Trim::All);
        let rows = reader.from_reader(text.as_bytes()).into_records().flatten();
        let mut rows = rows.filter(|row| !row.as_slice().is_empty());
        let header = rows.find(|row| row.iter().any(|cell| cell.eq_ignore_ascii_case("secret access key")))?;
        let mut profiles = BTreeMap::new();
        for (number, row) in (1..).zip(rows) {
            let mut profile = Profile::default();
            header.iter().zip(&row).for_each(|(name, cell)| profile.set(name, cell));
            let user = profile.get(&["username"]).map_or_else(|| number.to_string(), str::to_owned);
            let fault = match row.len() == header.len() {
                false => "has another number of cells than the header: put a cell with a separator in quotes",
                true if profiles.insert(user, profile).is_some() => "repeats a user: leave only one of their keys",
                true => continue,
            };
            return Some(Err(format!("has a table whose row {number} {fault}")));
        }
        Some(Ok(profiles))
    })
}

/// Reads `name = value` lines, with optional `[profile]` headers, as in INI, shell and YAML files.
fn ini(text: &str) -> Result<BTreeMap<String, Profile>, String> {
    let mut profiles = BTreeMap::<String, Profile>::new();
    for (section, name, value) in entries(text)? {
        let Some(value) = value else {
            let line = text.lines().take_while(|line| line.trim() != name).count() + 1;
            return Err(format!("has no '=' in line {line}: write access_key=... and secret_key=..."));
        };
        let section = unquoted(section.trim_prefix("profile "));
        let section = if section.eq_ignore_ascii_case(DEFAULT) { DEFAULT } else { section };
        let profile = profiles.entry(section.to_owned()).or_default();
        let bare = without_command(&name);
        let lower = bare.to_ascii_lowercase();
        if lower == "credential_process" {
            profile.set(bare, &value);
        } else if lower.replace('_', "").ends_with("connectionstring") {
            connection_string(profile, unquoted(&value));
        } else if value.contains(";AccountKey=") || value.contains(";SharedAccessSignature=") {
            connection_string(profile, &format!("{bare}={value}"));
        } else if bare != name || bare == bare.to_ascii_uppercase() {
            let mut next = Some((bare, value.as_str()));
            while let Some((name, text)) = next {
                let value;
                (value, next) = shell_value(text);
                profile.set(name, unquoted(value));
            }
        } else if !value.starts_with(['"', '\'']) && shell_value(without_comment(&value)).1.is_some() {
            return Err("has two assignments in one line: put each on a line of its own".to_owned());
        } else {
            profile.set(bare, unquoted(&value));
        }
    }
    Ok(profiles)
}

/// Returns the section, name and value of each entry. AWS indents the settings of a service below its empty entry, and
/// their names start with that entry's.
fn entries(text: &str) -> Result<Vec<(String, String, Option<String>)>, String> {
    let mut settings = Ini::new_cs().defaults();
    (settings.multiline, settings.enable_inline_comments) = (true, false);
    // The colon of PowerShell's prefix would end the name.
    let sections = Ini::new_from_defaults(settings).read(text.replace("$Env:", "").replace("$env:", ""));
    let mut all = Vec::new();
    for (section, found) in sections.map_err(|error| format!("is not in the INI format: {error}"))? {
        for (name, value) in found.into_iter().filter(|(name, _)| name != "---") {
            let (first, indented) = value.as_deref().and_then(|value| value.split_once('\n')).unzip();
            if let Some(indented) = indented {
                let service = if first == Some("") { name.as_str() } else { "" };
                let below = entries(indented)?.into_iter();
                all.extend(below.map(|(_, name, value)| (section.clone(), format!("{service}{name}"), value)));
            }
            all.push((section.clone(), name, first.map(str::to_owned).or(value)));
        }
    }
    all.sort();
    Ok(all)
}

fn without_command(name: &str) -> &str {
    ["export ", "set ", "SET "].iter().find_map(|command| name.strip_prefix(command)).unwrap_or(name)
}

/// Splits the text after a `=` of a shell's line into its value, and the name and the text of the next assignment.
fn shell_value(text: &str) -> (&str, Option<(&str, &str)>) {
    let text = text.trim();
    let is_separator = |c: char| c == ';' || c.is_whitespace();
    let quoted = ['"', '\''].iter().find_map(|quote| text.strip_prefix(*quote)?.find(*quote)).map_or(0, |len| len + 2);
    for (at, _) in text.match_indices(is_separator).filter(|(at, _)| *at >= quoted) {
        let rest = without_command(text[at..].trim_start_matches(|c| is_separator(c) || c == '&'));
        let is_variable =
            |name: &str| name.contains('_') && name.trim().chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let next = rest.split_once('=').filter(|(name, _)| is_variable(name));
        if next.is_some()
            || rest.is_empty()
            || (rest.starts_with('#') && text[..text.len() - rest.len()].ends_with(char::is_whitespace))
        {
            return (&text[..at], next);
        }
    }
    (text, None)
}

fn connection_string(profile: &mut Profile, text: &str) {
    for (name, value) in text.split(';').filter_map(|part| part.split_once('=')) {
        profile.set(name, value.trim());
    }
}

/// Strips the quotes of a value, and a comment after it.
fn unquoted(value: &str) -> &str {
    let value = value.trim();
    for (open, close) in [('"', '"'), ('\'', '\''), ('\u{201c}', '\u{201d}'), ('\u{2018}', '\u{2019}')] {
        if let Some((inner, _)) = value.strip_prefix(open).and_then(|rest| rest.split_once(close)) {
            return inner.trim();
        }
    }
    without_comment(value)
}

fn without_comment(value: &str) -> &str {
    let comment = value.match_indices(['#', ';']).find(|(at, _)| value[..*at].ends_with(char::is_whitespace));
    value[..comment.map_or(value.len(), |(at, _)| at)].trim_end()
}
