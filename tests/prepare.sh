# Sourced by tests/run, tests/demo and tests/bench: the workspace's root, the build folder, the Debian packages.
# shellcheck shell=bash
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit

# Outside the checkout, so that a new clone compiles only what differs.
FOREBAY_CACHE="${XDG_CACHE_HOME:-${HOME:-/root}/.cache}/forebay"
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$FOREBAY_CACHE/target}"
export CARGO_TERM_COLOR="${CARGO_TERM_COLOR:-auto}"

DEMO_PACKAGES=(
    build-essential pkg-config protobuf-compiler clang libclang-dev libslurm-dev        # to build
    libibverbs-dev librdmacm-dev                                      # ... the verbs library
    slurmctld slurmd slurm-client munge fuse3 iproute2                # to run Slurm and mounts in namespaces
    git python3 attr acl lua5.3 rsync make                            # what runs on a mount
    curl                                                              # to call the REST API
    openssl                                                           # to make the certificate of an S3 server
)
PACKAGES=(
    "${DEMO_PACKAGES[@]}"
    python3-venv sqlite3 fio postgresql                               # what the tests run on a mount
    openmpi-bin python3-mpi4py python3-h5py-mpi                       # ... and on several
    time linux-perf                                                   # to measure what squeue costs; to count locks
    shellcheck zstd                                                   # to check scripts; to unpack the released store
)

# Exit code of tests/slurm-release for a release that cannot be downloaded.
export SLURM_UNAVAILABLE=3

step() { printf '\n== %s\n' "$*" >&2; }
fail() { printf '%s: %s\n' "$0" "$*" >&2; exit 1; }

# Installs what is missing, and asks the network for nothing when nothing is.
install_packages() {
    local package missing=()
    command -v dpkg-query >/dev/null || fail "this needs Debian 12 or a system with its package tools"
    for package in "${PACKAGES[@]}"; do
        [ "$(dpkg-query -W -f='${db:Status-Status}' "$package" 2>/dev/null)" = installed ] || missing+=("$package")
    done
    [ "${#missing[@]}" -eq 0 ] && return 0
    [ "$(id -u)" = 0 ] || fail "not installed: ${missing[*]}; run this as root, or apt-get install them"
    step "install ${missing[*]}"
    export DEBIAN_FRONTEND=noninteractive
    apt-get -q -o DPkg::Lock::Timeout=300 update >&2
    apt-get -q -y -o DPkg::Lock::Timeout=300 install --no-install-recommends "${missing[@]}" >&2
    # These packages start a server, and the tests run their own.
    for package in prometheus slapd haproxy samba:smbd samba:nmbd nfs-kernel-server containerd keepalived; do
        if [[ " ${missing[*]} " == *" ${package%:*} "* && -d /run/systemd/system ]]; then
            systemctl disable --now "${package#*:}" >&2
        fi
    done
}

need_root() { [ "$(id -u)" = 0 ] || fail "needs root: it makes namespaces and mounts of its own (and changes nothing outside them)"; }

# The labs' drives are files in the temporary folder. Cargo never deletes incremental data that it no longer uses.
need_space() {
    local free_gib
    free_gib() { df --output=avail --block-size=1G "${TMPDIR:-/tmp}" | tail -n 1; }
    if [ "$(free_gib)" -lt 40 ]; then
        step "free space: delete the incremental data that no build has written for two days"
        find "$CARGO_TARGET_DIR" -mindepth 3 -maxdepth 3 -path '*/incremental/*' -mtime +1 -exec rm -rf {} +
    fi
    free_gib=$(free_gib)
    [ "$free_gib" -ge 30 ] || echo "warning: ${TMPDIR:-/tmp} has $((free_gib)) GiB free, and the tests may need 30" >&2
}

# Every build in the shared folder goes between these two, also one that fails; see tests/source-times.py.
before_build() { python3 tests/source-times.py restore "$CARGO_TARGET_DIR"; }
after_build() { python3 tests/source-times.py confirm "$CARGO_TARGET_DIR"; }

# build_and_exec [--release] PROGRAM [ARGUMENT...]: builds Forebay and a program of the tests crate, and runs that.
build_and_exec() {
    local folder=debug
    need_root
    install_packages
    step "build"
    before_build
    if [ "$1" = --release ]; then
        folder=release
        shift
        site-config/packaging/compile >/dev/null
        # Apart, so that the features which these ask of dependencies do not reach the programs that ship.
        cargo build --release --package=forebay-{tests,memory-fs,nodes} --bin={"$1",forebay-{lab,memory-fs,nodes}}
    else
        cargo build --workspace
    fi
    after_build
    exec "$CARGO_TARGET_DIR/$folder/$1" "${@:2}"
}

# make_cgroups NAME: adds to `cgroups` what a container's systemd needs. The next run removes those of a killed one.
make_cgroups() {
    local name path top
    while IFS=: read -r _ name path; do
        case $name in
            name=systemd) top=/sys/fs/cgroup/systemd ;;
            '') top=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET) || continue ;;
            *) continue ;;
        esac
        cgroups+=("$top${path%/}/$1")
    done </proc/self/cgroup
    trap 'find "${cgroups[@]}" -depth -type d -delete' EXIT
    mkdir -p "${cgroups[@]}"
}
