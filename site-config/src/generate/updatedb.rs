//! Keeps `updatedb` out of Forebay. It skips filesystems by their type, and would otherwise walk all files on every node
//! each day.

/// The settings of plocate and mlocate.
pub const UPDATEDB_CONF: &str = "/etc/updatedb.conf";
const TYPES: [&str; 3] = ["fuse.forebay", "fuseblk.forebay", "fuse.forebay-datasets"];

/// Returns the text of [`UPDATEDB_CONF`] with Forebay's types in `PRUNEFS`.
pub fn updatedb_conf(present: &str) -> String {
    let (mut text, mut is_set) = (String::new(), false);
    for line in present.split_inclusive('\n') {
        match line.splitn(3, '"').collect::<Vec<_>>()[..] {
            [key, listed, rest] if key.replace([' ', '\t'], "") == "PRUNEFS=" => {
                let is_missing = |kind: &&str| !listed.split_whitespace().any(|it| it.eq_ignore_ascii_case(kind));
                let added: String = TYPES.into_iter().filter(is_missing).map(|kind| format!(" {kind}")).collect();
                text += &format!("{key}\"{listed}{added}\"{rest}");
                is_set = true;
            }
            _ => text += line,
        }
    }
    if is_set { text } else { format!("PRUNEFS=\"{}\"\n{text}", TYPES.join(" ")) }
}
