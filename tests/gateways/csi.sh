# Functions for the tests of forebay-csi. They make the calls of Kubernetes's sidecars, with protoc and curl.
# shellcheck shell=bash
SOCKETS=/run/csi
mkdir -p $SOCKETS

# csi SERVICE/METHOD REQUEST-TYPE REPLY-TYPE REQUEST: prints the reply on one line, or else the code and the message.
csi() {
    local work socket=$SOCKETS/controller.sock
    [[ $1 != Node/* ]] || socket=$SOCKETS/node.sock
    work=$(mktemp -d)
    protoc -I "$T" --encode "csi.v1.$2" csi.proto <<<"${4:-}" >"$work/request"
    { printf '00%08X' "$(stat -c %s "$work/request")" | basenc -d --base16; cat "$work/request"; } |
        curl -sS --http2-prior-knowledge --unix-socket "$socket" -H content-type:application/grpc -H te:trailers \
            --data-binary @- -D "$work/headers" -o "$work/reply" "http://localhost/csi.v1.$1" || return
    grep -q '^grpc-status: 0' "$work/headers" || { grep ^grpc- "$work/headers" | tr -s '\r\n' ' '; return 1; }
    tail -c +6 "$work/reply" | protoc -I "$T" --decode "csi.v1.$3" csi.proto | tr -s '\n ' ' '
}

DIRECTORY='{mount {} access_mode {type: 5}}'
OF_ALICE='parameters {key: "uid" value: "2001"} parameters {key: "gid" value: "2001"}'
# create NAME MIB [MORE [CAPABILITY]]
create() {
    csi Controller/CreateVolume CreateVolume CreatedVolume \
        "name: '$1' capacity_range {required_bytes: $(($2 << 20))} volume_capabilities ${4:-$DIRECTORY} $OF_ALICE ${3:-}"
}
expand() { csi Controller/ControllerExpandVolume ExpandVolume Expanded "volume_id: '$1' capacity_range {required_bytes: $(($2 << 20))}"; }
delete() { csi Controller/DeleteVolume Id Empty "id: '$1'"; }

# start_plugin controller|node FLAG...: kills the one that runs.
start_plugin() {
    pkill -KILL -f "^forebay-csi $1" || true
    rm -f "$SOCKETS/$1.sock"
    setsid forebay-csi "$1" --endpoint "unix://$SOCKETS/$1.sock" "${@:2}" </dev/null &>>"$LOG/forebay-csi-$1.log" &
    disown
    within 60 test -S "$SOCKETS/$1.sock"
}
start_controller() { start_plugin controller --hosts "$HOSTS" --filesystem demo "$@"; }
# Returns once a successor serves the mount.
kill_client() { local client; client=$(field "j['pid']" local status); kill -KILL "$client"; within 10 test ! -e "/proc/$client/exe"; stat -f "$M" >/dev/null; }
restart_client() { forebay local umount --force "$M" >/dev/null; within 10 has_no_client; "$@"; mount_fs demo "$M"; }
has_no_client() { ! pgrep -r R,S,D -f "/demo $M "; }
size_of() { df --output=size --block-size=1M "$1" | tail -n 1 | tr -d ' '; }
