use super::*;
use crate::Code;

fn join(values: &[&str]) -> Result<String, DirectiveError> {
    join_options(&values.iter().map(|value| (*value).to_owned()).collect::<Vec<_>>())
}

#[test]
fn repeated_values_add_up() {
    assert_eq!(join(&["in s3://b/a # first", "", "in 's3://b/b'"]).unwrap(), "in s3://b/a; in 's3://b/b'");
    assert_eq!(join(&["scratch", "out work:r s3://b/r", "scratch"]).unwrap(), "scratch; out work:r s3://b/r");
    assert_eq!(join(&["in s3://b/a as=x", "in s3://b/b as=x"]).unwrap_err().code, Code::Duplicate);
}

#[test]
fn options_are_found_where_sbatch_reads_them() {
    for (lines, expected) in [
        ("#SBATCH -N2 --forebay=\"in s3://b/a as=x\" # note", "in s3://b/a as=x"),
        ("#SBATCH --forebay 'in s3://b/a'\n\n#SBATCH --forebay=scratch", "in s3://b/a; scratch"),
        ("#SBATCH --forebay=scratch\\ keep=1h\n#SBATCH --forebay='scratch keep=2h'", "scratch keep=2h"),
        ("#SBATCH --forebay-strict\n #SBATCH --forebay=scratch\ntrue\n#SBATCH --forebay=scratch", ""),
    ] {
        assert_eq!(option_in_script(&format!("#!/bin/sh\n{lines}\n")), expected, "{lines}");
    }
}
