# Sourced by tests/run: the groups of `tests/run --long`, with their tests and the tools that those need.
# shellcheck shell=bash

# shellcheck disable=SC2034 # tests/run reads it
LONG_GROUPS=(upgrade races faults programs stores slurm slurm-24.11 slurm-26.05 gateways guests install optimised seeds simulator model model-encrypted churn rustdoc)

LONG='test(/(^|::)long_/)'
GUESTS='test(/rdma::|in_a_guest/)'
# The long tests of each group, as nextest filters. `faults` has all the others, so a new test is always in a group.
declare -A LONG_TESTS=(
    [upgrade]='binary(release) - test(packages::)'
    [races]='binary(mount) & test(races::)'
    [programs]='binary(mount) - test(races::)'
    [stores]='binary(stores)'
    [slurm]='binary(slurm)'
    [gateways]="binary(gateways) - $GUESTS"
    [guests]=$GUESTS
    [install]='binary(release) & test(packages::)'
    [seeds]='package(forebay-channel)'
    [simulator]='package(forebay-simulator)'
    [churn]='test(/^churn::/)'
    [model]='test(/^model::long_every_byte/)'
    [model-encrypted]='test(/^model::long_every_encrypted_byte/)'
)
# The other tests that can draw from FOREBAY_SEED or PROPTEST_RNG_SEED.
SEEDED='kind(lib) | binary(job_submit) | package(forebay-fuse) | test(/^(codes|limits|model|random_operations|s3)::/)'

# group_filter GROUP: prints the nextest filter of its tests.
group_filter() {
    case $1 in
        faults) echo "$LONG$(printf ' - (%s)' "${LONG_TESTS[@]}")" ;;
        # The soaks run on one release, and the other two kinds choose their own.
        slurm-*) echo 'binary(slurm) - test(/soak::|training::|trainers::|^releases::|::long_slurm_24_11_/)' ;;
        # Only the test build can have a panic injected.
        optimised) echo "(binary(mount) | binary(combined) | binary(cluster) | binary(slurm)) - $LONG - test(/panic|^releases::/)" ;;
        seeds) echo "($LONG & (${LONG_TESTS[seeds]})) | (($SEEDED) - $LONG)" ;;
        *) echo "$LONG & (${LONG_TESTS[$1]})" ;;
    esac
}

# with_micromamba TESTS [COMMAND...]: runs the command, or leaves out the tests if this machine lacks micromamba.
with_micromamba() {
    if command -v micromamba >/dev/null; then "${@:2}"; else leave_out "test($1)" micromamba "$1*: install micromamba"; fi
}

install_apptainer() {
    local home=$CARGO_TARGET_DIR/debug/apptainer
    [ -e "$home/bin/apptainer" ] || micromamba create -q -y -p "$home" -c conda-forge apptainer=1.4.5 >&2
}

# Makes a folder like that of the test build, but with the programs and links that ship, and prints its path.
optimised_programs() {
    local name release folder=$CARGO_TARGET_DIR/optimised
    # The same text as in tests/fresh-install, so that neither compiles the programs again.
    release=$(FOREBAY_COMMIT=fresh-install site-config/packaging/compile) || return
    rm -rf "$folder"
    mkdir "$folder"
    find "$CARGO_TARGET_DIR/debug" -mindepth 1 -maxdepth 1 ! -name '.*' ! -name build ! -name incremental -exec cp -alt "$folder" {} +
    cp -lft "$folder" "$release"/forebay{,-site,-prolog,-epilog} "$release"/lib{forebay_verbs,forebay_bypass,spank_forebay}.so || return
    for name in forebay{d,-client,-stagerd,-s3,-csi}; do ln -sf forebay "$folder/$name"; done
    echo "$folder"
}

# prepare_group GROUP: installs its tools.
prepare_group() {
    case $1 in
        upgrade)
            if [ "$(git rev-parse --is-shallow-repository 2>/dev/null)" = false ]; then
                tests/released/build
            else
                leave_out "$(group_filter upgrade)" git-history "the upgrades: they need a full clone"
            fi ;;
        programs)
            install_pjdfstest
            with_micromamba training::long_ tests/training-programs ;;
        faults)
            also_install bindfs samba samba-ad-provision samba-dsdb-modules samba-vfs-modules
            with_micromamba states::long_vault ;;
        stores) with_micromamba vault::long_ ;;
        slurm | slurm-*)
            also_install slurmdbd mariadb-server-core default-jre-headless
            tests/workflow-engines
            with_micromamba engines::long_apptainer install_apptainer
            with_micromamba training::long_ tests/training-programs
            with_micromamba trainers::long_ tests/python-tools trainers
            if [ "$1" = slurm ]; then
                prepare_slurm_release 24.11 'test(::long_slurm_24_11_)'
            else
                prepare_slurm_release "${1#slurm-}" 'all()'
            fi ;;
        gateways)
            also_install "${GATEWAY_PACKAGES[@]}" samba-testsuite keepalived
            tests/python-tools s3-clients
            tests/python-tools s3-data-tools
            tests/python-tools deploy-tools
            with_micromamba csi::long_ tests/kubernetes ;;
        guests)
            if [ "$(uname -m)" = x86_64 ]; then
                tests/guest/run --prepare
            else
                leave_out "$GUESTS" x86-64 "RDMA and nfsd: the guest runs only there"
            fi ;;
        install) also_install rpm ;;
        optimised)
            install_pjdfstest
            FOREBAY_LAB_PROGRAMS=$(optimised_programs) ;;
        seeds)
            also_install "${GATEWAY_PACKAGES[@]}"
            tests/python-tools s3-clients ;;
    esac
}
