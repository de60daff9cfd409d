# The steps of tests/gateway-units, in its container.
# shellcheck shell=bash
mount=/mnt/forebay host=127.0.0.1:7440
trap 'journalctl --no-pager -n 40' ERR
within() { local end=$((SECONDS + $1)); until "${@:2}"; do ((SECONDS < end)); sleep 0.2; done; }
smb() { smbclient //127.0.0.1/team -U alice%pw -c "$1"; }
server() { systemctl show --value --property MainPID smbd; }

ln -sf /programs/forebay{,d,-site,-client} /usr/bin
for name in mount.forebay {,u}mount.fuse{,blk}.forebay; do ln -sf /programs/forebay-client "/sbin/$name"; done
mkdir -p /etc/forebay /var/log/forebay /run/forebay /run/cluster
cat >/etc/forebay/site.toml <<END
schema = 1
cluster.name = "container"
storage = { hosts = ["$host"], filesystem = "demo" }
bypass.rdma = "off"
mount.options = "restart=1"
share = [{ name = "team", path = "/team", protocols = ["smb"], clients = ["127.0.0.1"] }]
END
forebay cluster keygen /etc/forebay/cluster.key
forebayd --dir /run/cluster/host --key /etc/forebay/cluster.key --listen $host --rdma off --drive /var/tmp/drive:256MiB 2>/run/cluster/log &
within 60 grep -qs listening /run/cluster/log
forebay cluster create --name container --ec 1+0 --shards 2 $host
forebay fs create demo
forebay-site install --role gateway --yes
printf '%s\n' '[global]' 'include = /etc/samba/forebay.conf' >/etc/samba/smb.conf
id alice || useradd alice
printf 'pw\npw\n' | smbpasswd -s -a alice
systemctl daemon-reload
systemctl reenable smbd
systemctl start mnt-forebay.mount
install -d -o alice $mount/team
within 60 smb 'put /etc/passwd kept'

# A successor continues the mount after the first kill, if the kernel allows that. The second loses it.
first=$(server)
for _ in 1 2; do
    pkill -KILL -x forebay-client
    stat -f $mount || break
    test "$(server)" = "$first"
    smb 'get kept /run/copy'
done
is_replaced() { [[ $(server) != @(0|"$first") ]] && smb 'get kept /run/copy'; }
within 60 is_replaced
cmp /etc/passwd /run/copy

systemctl stop mnt-forebay.mount
test "$(server)" = 0
systemctl start mnt-forebay.mount
within 60 smb 'put /etc/passwd again'
systemctl stop mnt-forebay.mount

# What keepalived runs. Only the gateway that has the address needs its servers.
echo 'gateways = { hosts = ["127.0.0.1"], address = "10.2.0.100", interface = "lo" }' >>/etc/forebay/site.toml
is_unfit() { ! forebay-site failover check 2>/run/cause && grep -q "$1" /run/cause; }
is_unfit 'is not mounted'
systemctl disable smbd
systemctl start mnt-forebay.mount
forebay-site failover check
ip address add 10.2.0.100 dev lo
is_unfit 'smbd is not running'
forebay-site failover start
within 60 smb 'get kept /run/copy'
forebay-site failover check
forebay-site failover stop
within 60 is_unfit 'smbd is not running'

# A gateway that has lost the storage hosts gives up its mount, and gets a new one when they answer.
forebay-site failover start
within 60 smb 'get kept /run/copy'
pkill -STOP -x forebayd
within 60 is_unfit 'does not answer'
forebay-site failover stop
within 20 is_unfit 'is not mounted'
pkill -CONT -x forebayd
within 120 is_unfit 'smbd is not running'
cmp /etc/passwd $mount/team/kept
systemctl stop mnt-forebay.mount
