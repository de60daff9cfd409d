# shellcheck shell=sh
# Clients lose their unflushed data if the cluster stays down.
if [ -d /run/systemd/system ] && systemctl is-active --quiet 'forebayd@*.service'; then
    echo "forebay-server is not removed: check 'forebay cluster host ok-to-stop', or unmount on all nodes, and then" \
        "run systemctl stop 'forebayd@*'" >&2
    exit 1
fi
