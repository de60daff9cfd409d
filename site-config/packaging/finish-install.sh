# The work of `forebay-site finish-install`, which contains this file: builds the libraries of a commit, makes the
# tarball from them and the programs that Cargo has installed, and unpacks it.
# shellcheck shell=bash
set -euo pipefail
url=$1 commit=$2 programs=$3 root=$4
LIST=usr/share/forebay/installed-files

fail() { printf '%s: %s\n' "$0" "$*" >&2; exit 2; }

[ -w "$root" ] || fail "cannot write to $root: run this as root"
[ -e "$programs/forebay-prolog" ] || fail "Cargo has not installed $programs: run the forebay-site in ~/.cargo/bin"
if [ "$root" = / ] && { dpkg-query --search /usr/bin/forebay || rpm --query --file /usr/bin/forebay; } &>/dev/null; then
    fail "Forebay's packages are installed: upgrade those, or remove them first"
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git clone --quiet --no-checkout -- "$url" "$work/source" || fail "cannot clone $url"
git -C "$work/source" checkout --quiet --detach "$commit" -- || fail "$url has no commit '$commit': name the programs' commit with --rev"
built=$("$work/source/site-config/packaging/compile" --libraries) || fail "cannot build the libraries; see above"

mkdir "$work/from"
ln -st "$work/from" "$programs"/forebay* "$built"/lib{spank_forebay,forebay_bypass,forebay_verbs}.so
"$work/source/site-config/packaging/build" --from "$work/from" --format tar --fast --out "$work" >/dev/null
tar -C "$root" --strip-components=1 --no-overwrite-dir --keep-directory-symlink -xf "$work"/*.tar.gz
{ tar -tf "$work"/*.tar.gz | sed '\|/$|d; s|^[^/]*||'; echo "/$LIST"; } >"$root/$LIST"
if [ "$root" = / ] && [ -d /run/systemd/system ]; then
    systemd-tmpfiles --create forebay.conf
    systemctl daemon-reload
fi
echo "Forebay is installed; ${root%/}/$LIST lists its files"
