//! `forebay block`, with ext4 on loop devices, and `nbdkit`.

use forebay_tests::logs::provoked;
use forebay_tests::wait;

use super::*;

/// A loop device is the machine's, so `mount_image` has the kernel free it with the mount, however the test ends.
///
/// It mounts in a namespace of its own. If the client were the last process of that namespace, its exit would flush ext4
/// through the FUSE connection that it still holds, and never end.
const IMAGES: &str = r#"
[ -e /run/image ] || { mkdir /run/image; setsid unshare --mount sh -c 'echo $$ >/run/holder; exec sleep inf' </dev/null &>/dev/null & }
within 60 test -s /run/holder; H=$(cat /run/holder); I=$M/disk.img D=/proc/$H/root/run/image
inside() { nsenter --mount --target $H "$@" /run/image; }
mount_image() { device=$(forebay block attach $1); inside mount ${2:-} $device || { losetup -d $device; false; }; losetup -d $device; }
used() { sync -f $M; stat -c %b $I; }
"#;

fn with_images(at: &Mounted, place: usize, text: &str) -> String {
    run(at, place, &format!("{IMAGES}{text}"), SOON)
}

/// Returns `None` if this machine has no loop devices.
fn start() -> Option<Mounted> {
    if !std::path::Path::new("/dev/loop-control").exists() {
        forebay_skip::skipped("loop-device", "this kernel has no loop devices");
        return None;
    }
    let at = Mounted::start(2, &settings()).unwrap();
    with_images(&at, 0, "forebay block create $I 200M; mkfs.ext4 -q $I; noise $T/data 20M");
    Some(at)
}

#[test]
fn an_image_has_one_writer_and_frees_what_it_trims() {
    let Some(at) = start() else { return };
    with_images(
        &at,
        0,
        r#"
refused 'not on a Forebay mount' forebay block create /run/other.img 1G; refused exists forebay block create $I 1G
refused 'not a regular file' forebay block attach $M
mount_image $I; test $(cat /sys/block/${device##*/}/loop/dio) = 1
cp $T/data $D/kept; cp $T/data $D/gone; sync -f $D; before=$(used)
rm $D/gone; sync -f $D; inside fstrim; (( $(used) < before - 36000 )) || fail "$before blocks, then $(used)"
refused 'is attached' forebay block attach $I; refused 'unmount it first' forebay block detach $I
forebay block resize $I 300M; test $(blockdev --getsize64 $device) = $((300 << 20))
refused 'cannot shrink' forebay block resize $I 100M --shrink; fb fs snapshot create demo first"#,
    );
    with_images(
        &at,
        1,
        r#"
for command in "attach $I" "attach $I --ro" "delete $I" "resize $I 1G"; do refused 'another node' forebay block $command; done
refused 'not attached on this node' forebay block detach $I
mount_image $M/.snapshots/first/disk.img -oro,noload; cmp $T/data $D/kept; inside umount"#,
    );
    with_images(&at, 0, "inside umount");
    with_images(
        &at,
        1,
        r#"
refused -shrink forebay block resize $I 100M
device=$(forebay block attach $I); trap "losetup -d $device 2>/dev/null || true" EXIT; e2fsck -fn $device
forebay block detach $I; trap - EXIT; forebay block delete $I; test ! -e $I"#,
    );
}

#[test]
fn a_node_that_was_cut_off_cannot_write_after_another_has_attached() {
    let Some(at) = start() else { return };
    at.lab.expect_logged(provoked::CLIENT_OUTAGE);
    let client = "$(pgrep -ox 'mount.forebay|forebay-client')";
    let serve = r#"forebay block create $I.nbd 32M; (umask 077; echo "alice:$(openssl rand -hex 32)" >$T/keys)
        setsid forebay block serve $I.nbd --listen 127.0.0.1:10809 --tls-psk $T/keys </dev/null &>$LOG/nbdkit.txt & echo $! >$T/pid
        echo "nbds://alice@127.0.0.1/?tls-psk-file=$T/keys" >$T/url; within 60 nbdinfo --size "$(<$T/url)""#;
    with_images(&at, 0, serve);
    with_images(&at, 0, &format!("mount_image $I; cp $T/data $D/first; sync -f $D; kill -STOP {client}"));
    let take_over = format!("{IMAGES}mount_image $I");
    wait::until_true("the lock is free", SOON, || script::run(&at.cluster, at.client(1), &take_over, SOON).is_ok())
        .unwrap();
    with_images(&at, 1, "cmp $T/data $D/first; cp $T/data $D/second; sync -f $D; flock -w 60 $I.nbd true");
    let write = "fstrim $D || true; refused 'error|Read-only' dd if=$T/data of=$D/late bs=1M conv=fsync; inside umount";
    with_images(&at, 0, &format!("kill -CONT {client}; {write}"));
    with_images(
        &at,
        0,
        r#"refused . nbdcopy --flush $T/data "$(<$T/url)"; kill $(<$T/pid); cmp -n 20M $I.nbd /dev/zero"#,
    );
    with_images(
        &at,
        1,
        "inside umount; e2fsck -fn $I; mount_image $I; cmp $T/data $D/second; test ! -e $D/late; inside umount",
    );
}

#[test]
fn nbd_admits_one_client_with_a_key() {
    let Some(at) = start() else { return };
    with_images(
        &at,
        0,
        r#"
(umask 077; echo "alice:$(openssl rand -hex 32)" >$T/keys; echo "alice:$(openssl rand -hex 32)" >$T/wrong)
# As systemd would run the unit.
write_site; forebay-site gen systemd --dir /run/units >/dev/null
doctor() { forebay-site doctor --role gateway; }
printf 'IMAGE="%s"\r\nLISTEN=127.0.0.1:10809\r\n' $I >/etc/forebay/block-db.env; refused 'does not set TLS_PSK' doctor
printf 'TLS_PSK=%s\nOPTIONS="--metrics 127.0.0.1:9450"\n' $T/keys >>/etc/forebay/block-db.env
refused 'systemctl start forebay-block@db' doctor
serve() { . <(tr -d '\r' </etc/forebay/block-db.env); eval "exec $(sed -n 's|^ExecStart=.*/||p' /run/units/forebay-block@.service)"; }
sed 's/$/\r/' $T/keys | install -m 600 /dev/stdin $T/crlf; refused dos2unix forebay block serve $I --listen 127.0.0.1:10809 --tls-psk $T/crlf
# The server outlives the shell that has started it.
(serve 2>$LOG/nbdkit.txt & echo $! >$T/pid; within 60 says 'is served at' doctor); server=$(cat $T/pid)
forebay block create $I.2 1MiB; sed "s|$I|$I.2|" /etc/forebay/block-db.env >/etc/forebay/block-2.env; refused 'its own port' doctor
url() { echo "nbds://alice@127.0.0.1/?tls-psk-file=$T/$1"; }
within 60 nbdinfo --size $(url keys) >/dev/null 2>&1
refused . nbdinfo nbd://127.0.0.1; refused . nbdinfo $(url wrong); refused 'is attached' forebay block attach $I
refused 'is served' forebay block detach $I; echo text >$M/text; refused 'use rm' forebay block delete $M/text
within 60 nbdcopy --flush $T/data $(url keys); cmp -n 20M $T/data $I
metrics() { curl -sf http://127.0.0.1:9450/metrics; }; says 'io_bytes_total{image=".*disk.img",operation="write"} 2097[1-9][0-9]{3}$' metrics
fb fs update demo --capacity 100MiB; noise $T/large 150M; has_no_space() { says 'No space' nbdcopy --flush $T/large $(url keys); }
within 30 has_no_space; fb fs update demo --capacity 1GiB
# The first client waits for its reader.
nbdcopy $(url keys) - | { head -c 1 >/dev/null; refused . nbdinfo --size $(url keys); touch $T/refused; } || true
test -e $T/refused
# An idle client is probed, and does not keep the image once the server is killed.
is_idle() { test -z "$(ss -Htn sport = :10809)"; }; within 60 is_idle
connect() { exec 7<>/dev/tcp/127.0.0.1/10809; test "$(head -c 8 <&7)" = NBDMAGIC; }; within 60 connect
within 60 says keepalive ss -Htno sport = :10809; kill -KILL $server; within 60 forebay block delete $I; within 60 says ^gone eval "metrics >/dev/null || echo gone""#,
    );
}
