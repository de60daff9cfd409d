---
# Required: forebay_key_file, a cluster key on the control machine, and forebay_drives, a pattern for each host's drives.
forebay_peers: "{{ ansible_play_hosts_all }}"
# Further flags of `forebay-site bootstrap`.
forebay_flags: []
