# containers.sh IMAGE PACKAGES CGROUP...: boots the hosts of tests/ansible-install, and runs playbook.sh on the controller.
# It is the first process of its namespaces, so the containers, their network and their files end with it.
# shellcheck shell=bash
image=$1 packages=$2 cgroups=("${@:3}")
hosts=(head node{1,2} storage{1..4})
mount -t tmpfs site /run
work=/run/site common=/run/site/common
mkdir -p $work/cold $common/{root/.ssh,etc/{slurm,apt/apt.conf.d,systemd/system}}

# block LANGUAGE: that code block of the manual's section.
block() {
    sed -n '/^## Install a site with Ansible/,/^## Install with Cargo/p' docs/install/install.md |
        awk -v fence="\`\`\`$1" '$0 == fence { on = 1; next } /^```/ { on = 0 } on'
}
block sh >$common/root/install.sh
# A container has no drives.
block yaml | sed 's,/dev/disk/.*,/var/lib/forebay/drive0:1GiB,' >$common/root/inventory.yml
cp "$packages"/*.deb tests/installed-site/playbook.sh $common/root
echo 'APT::Install-Recommends "false"; APT::Get::Assume-Yes "true";' >$common/etc/apt/apt.conf.d/unattended
install -m 600 "$image/etc/ssh/ssh_host_ed25519_key" $common/root/.ssh/id_ed25519
cp "$image/etc/ssh/ssh_host_ed25519_key.pub" $common/root/.ssh/authorized_keys
sed 's/^/* /' $common/root/.ssh/authorized_keys >$common/root/.ssh/known_hosts
: >$common/etc/machine-id
: >$common/etc/resolv.conf
echo 127.0.0.1 localhost >$common/etc/hosts
for number in "${!hosts[@]}"; do echo "10.0.0.1$number ${hosts[number]}"; done >>$common/etc/hosts
cat >$common/etc/slurm/slurm.conf <<'END'
ClusterName=hpc1
SlurmctldHost=head
SlurmUser=slurm
StateSaveLocation=/var/lib/slurm/slurmctld
SlurmdSpoolDir=/var/lib/slurm/slurmd
ProctrackType=proctrack/linuxproc
SchedulerParameters=bf_continue
MailProg=/bin/true
ReturnToService=2
SlurmdParameters=config_overrides
NodeName=node[1-2] CPUs=1
PartitionName=main Nodes=ALL Default=YES
END
cat >$common/etc/systemd/system/steps.service <<'END'
[Unit]
ConditionHost=head
After=multi-user.target
SuccessAction=poweroff
FailureAction=poweroff

[Service]
Type=oneshot
User=root
Environment=LC_ALL=C.UTF-8 ANSIBLE_PIPELINING=1
WorkingDirectory=/root
ExecStart=/bin/bash -exo pipefail playbook.sh
ExecStart=touch finished
StandardOutput=append:/root/log
TimeoutStartSec=1200
END

ip link add switch up type bridge
for number in "${!hosts[@]}"; do
    host=${hosts[number]} root=$work/${hosts[number]} options=(systemd.wants=steps.service)
    mkdir "$root"{,.upper,.work}
    mount -t overlay site -o "lowerdir=$common:$image,upperdir=$root.upper,workdir=$root.work" "$root"
    echo "$host" >"$root/etc/hostname"
    [[ $host = head ]] || options+=(systemd.mask=slurmctld.service)
    [[ $host = node* ]] || options+=(systemd.mask=slurmd.service)
    ip netns add "$host"
    ip link add "$host" up master switch type veth peer name eth0 netns "$host"
    ip -n "$host" address add "10.0.0.1$number/24" dev eth0
    ip -n "$host" link set eth0 up
    ip -n "$host" link set lo up
    (
        for cgroup in "${cgroups[@]}"; do mkdir -p "$cgroup/$host"; echo 0 >"$cgroup/$host/cgroup.procs"; done
        exec systemd-nspawn --directory "$root" --boot --register=no --keep-unit --link-journal=no --console=pipe \
            --network-namespace-path "/run/netns/$host" --bind /dev/fuse --bind $work/cold:/srv/cold -- "${options[@]}"
    ) >/dev/null </dev/null &
    controller=${controller:-$!}
done
touch $work/head/root/log
tail --pid "$controller" -n +1 -f $work/head/root/log >&2

for host in "${hosts[@]}"; do
    journalctl --directory "$work/$host/var/log/journal" --no-pager >$work/journal
    [ -e $work/head/root/finished ] || grep -v 'ansible-\|sshd\|systemd' $work/journal | tail -n 30 >&2
    if grep -rI -A 1 'panicked at' $work/journal "$work/$host/var/log" >&2; then exit 1; fi
done
test -e $work/head/root/finished
