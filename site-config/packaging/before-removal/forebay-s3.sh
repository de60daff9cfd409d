# shellcheck shell=sh
if [ -d /run/systemd/system ]; then systemctl disable --now forebay-s3 || :; fi
