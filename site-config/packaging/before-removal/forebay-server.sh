# shellcheck shell=sh
if [ -d /run/systemd/system ]; then
    # The first flushes this host's mounts.
    systemctl stop forebay-storage.service || :
    systemctl stop 'forebayd@*.service' || :
fi
