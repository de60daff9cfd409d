# shellcheck shell=sh
# Without this package, umount does not flush.
if findmnt --noheadings --list --output TARGET --types fuse.forebay,fuseblk.forebay >&2; then
    echo "forebay-client is not removed: unmount the filesystems above first" >&2
    exit 1
fi
