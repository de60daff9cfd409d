# Installs the site with Ansible as the manual says, and checks what the manual promises of it.
# shellcheck shell=bash
# The other containers do not announce that they have booted.
for host in node{1,2} storage{1..4}; do until ssh "$host" true; do sleep 1; done; done
bash -ex install.sh

scontrol show config | grep 'bf_continue.*nohold_on_prolog_fail'
grep '^# Merged .*bf_continue' /etc/slurm/slurm.conf
ssh storage1 forebay cluster auth status | grep enforce
for host in head node1; do test "$(ssh "$host" sha256sum '</etc/forebay/cluster.key')" != "$(sha256sum <cluster.key)"; done

bash <(grep ^ansible-playbook install.sh) | tee second-run
test "$(grep -c 'changed=0 ' second-run)" = 7

ssh node1 'dd of=/mnt/forebay/kept bs=1M conv=fsync' </usr/bin/forebay
ssh storage1 systemctl stop forebayd@main
ssh node2 cat /mnt/forebay/kept | cmp - /usr/bin/forebay
bash <(grep selftest install.sh)
