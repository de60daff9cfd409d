//! Samba and the kernel's NFS server, with the files that `forebay-site install` writes.

use std::process::Command;

use super::*;

/// Makes the first client a gateway with the share `team`, and starts Samba.
const SAMBA: &str = r#"
echo team:x:3000:alice,bob >>/etc/group; install -d -g team -m 2770 "$M/our team"
cat >/etc/forebay/site.toml <<END
schema = 1
cluster.name = "lab"
storage = { hosts = ["${HOSTS%%,*}"], filesystem = "demo" }
bypass.dataset_mount = "none"
[[share]]
name = "team"
path = "/our team"
protocols = ["smb"]
clients = ["127.0.0.0/8"]
file_mode = "660"
directory_mode = "770"
END
mkdir -p /run/samba/state /etc/samba
{ echo [global]; printf '%s = /run/samba/state\n' {lock,state,cache,pid}\ directory private\ dir ncalrpc\ dir
  echo "log file = $LOG/samba.txt"; echo 'load printers = no'; } >/etc/samba/smb.conf
says 'add .include = /etc/samba/forebay.conf' forebay-site install --role gateway --yes
refused 'lacks the option export' forebay-site doctor --role gateway
echo 'include = /etc/samba/forebay.conf' >>/etc/samba/smb.conf
mount_export() { mount -t forebay $HOSTS/demo $M -o "$(sed -n 's/^Options=//p' /etc/systemd/system/mnt-forebay.mount),log=/dev/null"; }
umount $M; mount_export; forebay-site doctor --role gateway
for user in alice bob root; do printf 'pw\npw\n' | smbpasswd -s -a $user >/dev/null; done
smb() { smbclient //127.0.0.1/team -U $1%pw -c "$2"; }
smbd -D </dev/null &>/dev/null; within 60 smb alice ls >/dev/null
mount_fs demo /mnt/other; O="/mnt/other/our team"
"#;

#[test]
fn samba_serves_the_files_of_other_nodes_and_their_snapshots() {
    let at = Mounted::start(1, &settings()).unwrap();
    let checks = r#"
noise $T/data 5M; smb alice "put $T/data f"; cmp $T/data "$O/f"; test "$(stat -c %U:%G "$O/f")" = alice:team
smb alice 'mkdir ours'; smb bob "put $T/data ours/f"; test "$(stat -c %a "$O"/ours{,/f} | xargs)" = '2770 660'
mkdir "$O/odd"; touch "$O"/odd/{a,$'caf\351',z{1..20}}
fb fs snapshot create demo every-2h-20260102-150000
echo changed >"$O/f"; smb bob "get f $T/new"; test "$(cat $T/new)" = changed
within 20 smb bob "get @GMT-2026.01.02-15.00.00/f $T/old"; cmp $T/data $T/old
noise "$O/out/12:30/a:*?<>|.log" 1K; mkdir $T/got; smb bob "lcd $T/got; recurse; prompt; mget out"; cmp "$O"/out/*/* $T/got/out/*/*
for version in '' @GMT-2026.01.02-15.00.00/; do test $(smb bob "ls ${version}odd/*" | grep -c '^  [az]') = 21; done; test $(ls $M/our*/odd | wc -l) = 22
cp /bin/ls $T/smbd; for dir in $M/our*/odd $M/.snapshots/*/our*/odd "$O/odd"; do test $($T/smbd "$dir" | wc -l) = 22; done
from_macos=$'12\xef\x80\xa230'; noise "$O/$from_macos" 1K; smb bob "get $from_macos $T/new"; cmp "$O/$from_macos" $T/new
setfacl -m u:bob:- "$O/f"; refused ACCESS_DENIED smb bob "get f $T/new"; refused ACCESS_DENIED smb root ls
refused ACCESS_DENIED smbclient //$(getent hosts c1 | cut -d ' ' -f 1)/team -U alice%pw -c ls
install -d -o alice "$O/q"; fb fs quota set demo --path '/our team/q' --hard-limit 4MiB; refused DISK_FULL smb alice "put $T/data q/f"
smb alice "$(printf 'mkdir d%d;' $(seq 30))"; pkill -KILL -x forebay-guard; pkill -KILL -f "demo $M "
within 60 ls "$O" >/dev/null; test $(ls -d "$O"/d* | wc -l) = 30"#;
    run(&at, 0, &format!("{SAMBA}{checks}"), SOON);
}

#[test]
fn an_smb_upload_outlives_a_kill_of_the_client() {
    if !forebay_tests::mounted::resends_requests() {
        return;
    }
    let at = Mounted::start(1, &settings()).unwrap();
    at.lab.expect_logged(&["took over the mount"]);
    let checks = r#"
noise $T/data 8M; client=$(pgrep -f "^[^ ]*forebay-client .*demo $M ")
{ head -c 4M $T/data; kill -KILL $client; tail -c 4M $T/data; } | smb alice 'put - f'
cmp $T/data "$O/f"; test ! -e /proc/$client/exe"#;
    run(&at, 0, &format!("{SAMBA}{checks}"), SOON);
}

#[test]
fn long_samba_passes_the_same_torture_tests_as_on_a_local_filesystem() {
    let at = Mounted::start(1, &settings()).unwrap();
    let checks = r#"
install -d -g team -m 2770 /run/lab/disk/local
# The tests open their files for execution too, which the share's modes would refuse.
sed -i '/ mask = \|force .* mode = /d' /etc/samba/forebay.conf
sed 's/^.team./[local]/; s|path = .*|path = /run/lab/disk/local|; /shadow/d' /etc/samba/forebay.conf >>/etc/samba/smb.conf
# smbd misses a change in the second in which its files were last written. It answers the ping after the reload.
smbcontrol smbd reload-config; smbcontrol smbd ping
# Some tests leave a file open, and the next one cannot replace that file until Samba has closed it.
all_closed() { says 'No locked files' smbstatus --locks; }
for share in team local; do
    for name in $(smbtorture --list | grep -E '^smb2\.(connect|read|rw|lock|rename|sharemode)\.'); do
        smbtorture //127.0.0.1/$share -U alice%pw ${name%.*} &>>$T/$share.out || true; within 60 all_closed
    done
    grep ^success: $T/$share.out >$T/$share
done
diff $T/team $T/local || fail "$(cat $T/team.out)"; wc -l $T/team; test $(wc -l <$T/team) -ge 30"#;
    print!("{}", run(&at, 0, &format!("{SAMBA}{checks}"), 3 * SOON));
}

#[test]
fn long_nfsd_in_a_guest_keeps_permissions_handles_and_acknowledged_changes() {
    run_in_guest("nfs");
}

#[test]
fn long_keepalived_in_a_guest_moves_a_share_with_its_locks() {
    run_in_guest("failover");
}

fn run_in_guest(script: &str) {
    let (guest, programs) = (paths::workspace().join("tests/guest"), paths::built("forebayd").unwrap());
    let mut command = Command::new(guest.join("run"));
    let output = command
        .args(["--timeout", "1500", "--"])
        .arg(guest.join(script))
        .arg(programs.parent().unwrap())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.contains("all checks have passed"), "{said}");
}

#[test]
fn long_systemd_replaces_a_lost_mount_and_restarts_its_servers() {
    let (script, programs) = (paths::workspace().join("tests/gateway-units"), paths::built("forebayd").unwrap());
    let output = Command::new(script).arg(programs.parent().unwrap()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn long_keepalived_accepts_its_generated_settings() {
    let lab = Lab::builder().storage_hosts(0).node("gateway").start().unwrap();
    let check = r#"
mkdir -m 755 /etc/programs; install /bin/true /etc/programs/forebay-site; ip link add outside type veth
cat >/etc/site.toml <<END
schema = 1
cluster.name = "lab"
storage = { hosts = ["s1:7440"], filesystem = "demo" }
paths.bin = "/etc/programs"
s3.listen = "0.0.0.0:7480"
share = [{ name = "all", path = "/", protocols = ["nfs", "smb"], clients = ["*"] }]
gateways = { hosts = ["10.0.0.21", "10.0.0.22"], address = "10.0.0.100", interface = "outside" }
END
forebay-site gen keepalived --file /etc/site.toml >/etc/keepalived.conf; keepalived --config-test -f /etc/keepalived.conf
# The file may be generated on another machine, so the path of its input must not matter.
cp /etc/site.toml '/etc/our site.toml'; forebay-site gen keepalived --file '/etc/our site.toml' | cmp - /etc/keepalived.conf"#;
    let done = lab.node("gateway").command("/bin/bash").args(["-euc", check]).deadline(SOON).output().unwrap();
    assert!(done.status.success(), "{}{}", done.stdout, done.stderr);
}
