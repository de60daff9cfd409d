//! Reads the text of a credentials file into named values, in the formats that S3 and Azure tools write.
//!
//! No error repeats anything from the file except the names of its profiles.

use std::collections::BTreeMap;

use serde_json::Value;

/// The values of one profile. Names are in lower case, without punctuation and without an `aws` in front.
#[derive(Default)]
pub struct Profile(BTreeMap<String, String>);

impl Profile {
    fn set(&mut self, name: &str, value: &str) {
        let name: String = name.chars().filter(char::is_ascii_alphanumeric).map(|c| c.to_ascii_lowercase()).collect();
        self.0.insert(name.strip_prefix("aws").unwrap_or(&name).to_owned(), value.to_owned());
    }

    /// Returns the first value that is not empty among those with these names.
    pub fn get(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.0.get(*name).filter(|value| !value.is_empty())).map(String::as_str)
    }
}

/// Decodes a file as editors on any system save it.
pub fn decode(bytes: &[u8]) -> String {
    let whole_units = &bytes[..bytes.len() & !1];
    let text = match bytes {
        [0xff, 0xfe, ..] | [1..=255, 0, ..] => String::from_utf16le_lossy(whole_units),
        [0xfe, 0xff, ..] | [0, 1..=255, ..] => String::from_utf16be_lossy(whole_units),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    };
    text.replace("\r\n", "\n").replace('\r', "\n").replace(['\u{feff}', '\u{200b}', '\u{1a}'], "")
}

/// Returns the profile called `wanted`, or else the default one or the only one.
pub fn select(text: &str, wanted: Option<&str>) -> Result<Profile, String> {
    let mut profiles = match text.trim_start().starts_with('{') {
        true => BTreeMap::from([(DEFAULT.to_owned(), json(text)?)]),
        false => csv(text).map_or_else(|| ini(text), Ok)?,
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
fn csv(text: &str) -> Option<BTreeMap<String, Profile>> {
    let mut lines = text.lines().filter(|line| line.contains(char::is_alphanumeric));
    let is_header =
        |line: &&str| line.to_ascii_lowercase().contains("secret access key") && !line.contains(['=', ':', '#']);
    let header = lines.find(is_header)?;
    let separator = [',', ';', '\t', '|'].into_iter().find(|separator| header.contains(*separator))?;
    let mut profiles = BTreeMap::new();
    for (row, line) in lines.enumerate() {
        let mut profile = Profile::default();
        header.split(separator).zip(line.split(separator)).for_each(|(name, cell)| profile.set(name, unquoted(cell)));
        profiles.insert(profile.get(&["username"]).map_or_else(|| (row + 1).to_string(), str::to_owned), profile);
    }
    Some(profiles)
}

/// Reads `name = value` lines, with optional `[profile]` headers, as in INI, shell and YAML files.
fn ini(text: &str) -> Result<BTreeMap<String, Profile>, String> {
    let (mut profiles, mut section) = (BTreeMap::<String, Profile>::new(), DEFAULT.to_owned());
    let mut service = "";
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with(['#', ';']) || line == "---" {
            continue;
        }
        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            let name = unquoted(name.trim().strip_prefix("profile ").unwrap_or(name));
            section = if name.eq_ignore_ascii_case(DEFAULT) { DEFAULT } else { name }.to_owned();
            continue;
        }
        let commands = ["export ", "set ", "$Env:", "$env:", "SET "];
        let line = commands.iter().find_map(|command| line.strip_prefix(command)).unwrap_or(line);
        let Some((name, value)) = line.split_once(['=', ':']) else {
            return Err(format!("has no '=' in line {number}: write access_key=... and secret_key=..."));
        };
        let profile = profiles.entry(section.clone()).or_default();
        let lower = name.trim().to_ascii_lowercase();
        if section.starts_with(SERVICES) {
            match value.trim() {
                "" => service = name,
                _ => profile.set(&format!("{service}{name}"), unquoted(value)),
            }
        } else if lower == "credential_process" {
            profile.set(name, value.trim());
        } else if lower.replace('_', "").ends_with("connectionstring") {
            connection_string(profile, unquoted(value));
        } else if line.contains(";AccountKey=") || line.contains(";SharedAccessSignature=") {
            connection_string(profile, line);
        } else {
            profile.set(name, unquoted(value));
        }
    }
    Ok(profiles)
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
    let comment = value.match_indices(['#', ';']).find(|(at, _)| value[..*at].ends_with(char::is_whitespace));
    value[..comment.map_or(value.len(), |(at, _)| at)].trim_end()
}
