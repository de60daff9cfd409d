---
forebay_slurm_conf: /etc/slurm/slurm.conf
forebay_mount_unit: mnt-forebay.mount
# Further flags of `forebay-site install`, and of `forebay cluster auth enforce`.
forebay_install_flags: []
forebay_enforce_flags: []
