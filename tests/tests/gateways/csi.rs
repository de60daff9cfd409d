//! `forebay-csi`. The tests make the calls of Kubernetes's sidecars themselves.

use std::process::Command;

use forebay_tests::Cluster;

use super::*;

/// The controller has a credential of the role stager.
const START: &str = r#"
. $T/csi.sh; V=$M/volumes; fb credential create csi --role stager --fs demo --file $T/csi.key >/dev/null
start_controller --key $T/csi.key
"#;

const NODE: &str = r#"
P=/run/pods/kubernetes.io~csi; start_plugin node
publish() { csi Node/NodePublishVolume Publish Empty "volume_id: '$1' target_path: '$P/$2' volume_capability ${4:-$DIRECTORY} ${3:-}"; }
unpublish() { csi Node/NodeUnpublishVolume Published Empty "volume_id: '$1' path: '$P/$2'"; }
statistics() { csi Node/NodeGetVolumeStats Published Statistics "volume_id: '$1' path: '$P/$2'"; }
"#;

fn check(script: &str) {
    let at = Mounted::start(1, &settings()).unwrap();
    at.lab.expect_logged(&["took over the mount"]);
    share_scripts(&at.lab);
    run(&at, 0, &format!("{START}{script}"), SOON);
    at.cluster.ask(&["fsck", "demo"]).unwrap();
}

#[test]
fn the_controller_creates_expands_clones_and_deletes_volumes() {
    check(
        r#"
says 'name: "csi.forebay"' csi Identity/GetPluginInfo Empty PluginInfo; says true csi Identity/Probe Empty Probed
# A call is repeated while it waits for the leases of a controller that was killed.
for _ in 1 2; do within 60 says 'capacity_bytes: 33554432 volume_id: "a"' create a 32; start_controller --key $T/csi.key; done
test "$(stat -c %U:%a $V/a) $(size_of $V/a)" = 'alice:770 32'
within 60 says 'status: 6' create a 64; refused 'status: 3.*colour' create b 1 'parameters {key: "colour" value: "red"}'
refused 'status: 3' create b 1 '' '{block {} access_mode {type: 5}}'; refused 'status: 12' csi Controller/ListVolumes Empty Empty
for id in .. ../alice a/.. .trash /alice/../..; do refused 'status: 3' create $id 1; refused 'status: 3' delete $id; done
for _ in 1 2; do within 60 says 67108864 expand a 64; done; says 67108864 expand a 1; test $(size_of $V/a) = 64
mkdir $M/alice; refused 'status: 5' expand none 64; refused 'static volume' expand /alice 64
noise $V/other/f 10; refused 'status: 6.*other data' create other 8; refused 'other data' delete other; rm $V/other/f
create other 8; delete other

cd $V/a; noise d/large 6M; noise d/small 100; ln d/large link; ln -s /etc symlink; mkfifo pipe; truncate -s 9M sparse
chown -R bob d; chmod 4750 d/small; setfacl -m u:alice:r,d:u:alice:rx d; setfattr -n user.a -v b d/large; cd /
facts() { cd $V/$1; find . -printf '%p %y %U %G %m %n %T@ %l\n' | sort; getfattr -hRd -m '^(user|system)' d; cat link d/small sparse | cksum; }
create clone 32 'content_source {volume {id: "a"}}'; diff <(facts a) <(facts clone)
refused 'status: 8' create small 1 'content_source {volume {id: "a"}}'; test ! -e $V/small
snapshot() { csi Controller/CreateSnapshot CreateSnapshot CreatedSnapshot 'source_volume_id: "a" name: "first"'; }
refused 'snapshots are off' snapshot; start_controller --key $KEY --snapshots
for _ in 1 2; do within 60 says 'snapshot_id: "first:a"' snapshot; done
for _ in 1 2; do within 60 delete a; delete /alice; done; test ! -e $V/a -a -d $M/alice
create restored 32 'content_source {snapshot {id: "first:a"}}'; diff <(facts clone) <(facts restored)
for _ in 1 2; do csi Controller/DeleteSnapshot Id Empty 'id: "first:a"'; done
refused 'status: 5' create late 32 'content_source {snapshot {id: "first:a"}}'
delete clone; delete restored; is_empty() { test -z "$(find $V -mindepth 1 ! -name .trash)"; }; within 60 is_empty
# No snapshot would wait for the controllers that were killed.
refused 'silent node' fb fs forget-node demo csi@c1
within 20 says 'no limits' fb fs quota list demo"#,
    );
}

#[test]
fn a_claim_on_a_dataset_succeeds_only_when_the_data_is_hot() {
    check(
        r#"
mkdir $COLD/store; noise $COLD/store/set/d/large 8M; noise $COLD/store/set/small 1K
(umask 077; printf '[default]\naws_access_key_id=id\naws_secret_access_key=secret\n' >$T/keys)
forebay-s3-server --root $COLD --listen 0.0.0.0:9000 --access-key id --secret-key secret </dev/null &>/dev/null & store=$!
within 60 fb fs tier attach demo cold s3://store --endpoint http://c1:9000 --credentials $T/keys &>/dev/null
from() { create $1 $2 "parameters {key: 'source' value: '$3'}"; }
refused 'no cold tier' from b 32 s3://other/set/; refused 'status: 5' from b 32 s3://store/none/; test ! -e $V/b
kill -STOP $store; refused 'status: 10.*still being filled' from a 32 s3://store/set/; refused 'status: 10' delete a
start_controller --key $T/csi.key; kill -CONT $store; within 120 from a 32 s3://store/set/
# A claim names its dataset. One that is too small keeps what it has fetched, and fails again at once.
own() { create $1 $2 'parameters {key: "source" value: "s3://store/${pvc.metadata.name}/"} parameters {key: "csi.storage.k8s.io/pvc/name" value: "set"}'; }
refused 'unknown field' from b 32 's3://store/${pvc.metadata.name}/'
within 60 says 'status: 8' own small 4; inode=$(stat -c %i $V/small/small); kill -STOP $store; refused 'status: 8' own small 4
start_controller --key $T/csi.key; kill -CONT $store; within 120 own small 32; test $(stat -c %i $V/small/small) = $inode
diff -r $COLD/store/set $V/small
kill -KILL $store; diff -r $COLD/store/set $V/a; test $(stat -c %U $V/a/d/large) = alice"#,
    );
}

#[test]
fn the_node_binds_volumes_and_heals_them_after_a_restart_of_the_client() {
    let script = r#"
create a 32; ln -s /etc $V/a/link; echo old >$V/a/file; sync -f $M; fb fs snapshot create demo first
for _ in 1 2; do publish a writer; publish a reader 'readonly: true'; start_plugin node --metrics 127.0.0.1:9441; done
publish /.snapshots/first/volumes/a earlier; test $(grep -c $P /proc/self/mountinfo) = 3
echo new >$P/writer/file; sync $P/writer/file; test "$(cat $P/{reader,earlier}/file | xargs)" = 'new old'
refused Read-only touch $P/reader/other; refused 'status: 6' publish a reader; says 'total: 33554432' statistics a writer
for id in /volumes/a/link /volumes/a/link/ssl /volumes/../.. ../..; do refused 'status: 3' publish $id bad; done
refused 'status: 5' publish none bad; refused 'status: 3' publish a bad '' '{mount {mount_flags: "suid"}}'
# Only an empty volume without a group gets that of its first pod.
OF_ALICE='parameters {key: "mode" value: "2770"}' create plain 8
for group in 2001 2002; do publish plain pod$group '' "{mount {volume_mount_group: '$group'} access_mode {type: 5}}"; done
as_user alice touch $P/pod2001/mine; refused denied as_user bob ls $P/pod2002; unpublish plain pod2001; unpublish plain pod2002
# The kubelet binds a subPath like this.
S=/run/pods/volume-subpaths; mkdir -p $S/0 $V/a/part; touch $S/1; echo part >$V/a/part/file
mount --bind $P/writer/part $S/0; mount --bind $P/reader/file $S/1; sync -f $M
dead() { within 30 says "^forebay_csi_dead_volumes $1$" curl -s 127.0.0.1:9441/metrics; }
while_down() { says 'abnormal: true' statistics a writer; refused 'no Forebay client serves' publish a bad; dead 5; }
for _ in 1 2; do restart_client while_down; for name in writer reader earlier; do within 60 ls $P/$name/file; done; dead 0; done
test "$(cat $S/0/file $S/1 | xargs)" = 'part new'; refused Read-only touch $S/1
touch $P/writer/other; refused Read-only touch $P/reader/other
for _ in 1 2; do for name in writer reader earlier; do unpublish a $name; done; done
test -z "$(grep $P /proc/self/mountinfo; ls $P)"; test -e $V/a/other"#;
    check(&format!("{NODE}{script}"));
}

#[test]
fn pods_of_a_node_share_the_loop_device_of_a_block_volume() {
    if !std::path::Path::new("/dev/loop-control").exists() {
        return forebay_skip::skipped("loop-device", "this kernel has no loop devices");
    }
    // The name is unique on the machine, whose loop devices all labs see.
    let script = r#"
BLOCK='{block {} access_mode {type: 1}}' id=disk-$SRANDOM; mkdir -p $P; noise $T/data 4M; create $id 8 '' "$BLOCK"
trap 'losetup -nlO NAME -j $V/$id | xargs -r losetup -d' EXIT
for name in first second first; do publish $id $name '' "$BLOCK"; done; test $(losetup -j $V/$id | wc -l) = 1
dd if=$T/data of=$P/first conv=fsync status=none; cmp -n 4M $T/data $P/second; cmp -n 4M $T/data $V/$id
says 'node_expansion_required: true' expand $id 16; csi Node/NodeExpandVolume Published Expanded "volume_id: '$id' path: '$P/first'"
test $(blockdev --getsize64 $P/second) = $((16 << 20)); unpublish $id first; cmp -n 4M $T/data $P/second
for _ in 1 2; do unpublish $id second; done; is_free() { test -z "$(losetup -j $V/$id)"; }; within 10 is_free
create copy 16 "content_source {volume {id: '$id'}}" "$BLOCK"; cmp $V/$id $V/copy
publish $id first '' "$BLOCK"; says 'it works' statistics $id first
restart_client true; says 'abnormal: true.*delete its pods' statistics $id first; refused 'delete its pods' publish $id first '' "$BLOCK"
within 60 unpublish $id first; within 60 publish $id first '' "$BLOCK"; cmp -n 4M $T/data $P/first; unpublish $id first"#;
    check(&format!("{NODE}{script}"));
}

#[test]
fn volumes_and_loop_devices_outlive_a_kill_of_the_client() {
    if !std::path::Path::new("/dev/loop-control").exists() {
        return forebay_skip::skipped("loop-device", "this kernel has no loop devices");
    }
    let script = r#"
BLOCK='{block {} access_mode {type: 1}}' id=disk-$SRANDOM; mkdir -p $P; noise $T/data 8M; create $id 8 '' "$BLOCK"; create a 32
trap 'losetup -nlO NAME -j $V/$id | xargs -r losetup -d' EXIT
publish $id disk '' "$BLOCK"; publish a writer
{ head -c 4M $T/data; kill_client; start_plugin node; tail -c 4M $T/data; } |
    tee $P/writer/file | dd of=$P/disk bs=64K iflag=fullblock oflag=direct conv=fsync status=none
says 'it works' statistics $id disk; unpublish $id disk; unpublish a writer; cmp $T/data $V/$id; cmp $T/data $V/a/file"#;
    if forebay_tests::mounted::resends_requests() {
        check(&format!("{NODE}{script}"));
    }
}

#[test]
fn long_pods_on_a_real_kubelet_share_a_volume() {
    let tools = paths::build_dir().join("kubernetes");
    assert!(tools.exists(), "run tests/kubernetes first");
    let lab =
        Lab::builder().storage_hosts(3).node("c1").bind("kubernetes", tools.canonicalize().unwrap()).start().unwrap();
    let (cluster, node) = (Cluster::start(&lab, &settings()).unwrap(), lab.node("c1"));
    cluster.mount(&node).unwrap();
    share_scripts(&lab);
    let chart = paths::workspace().join("site-config/kubernetes");
    assert!(Command::new("cp").arg("-r").arg(chart).arg(lab.shared().join("chart")).status().unwrap().success());
    let checks = ". $T/kubernetes.sh; start_kubernetes; check_chart; start_plugin node; register_plugin; check_pods";
    let resends = forebay_tests::mounted::resends_requests();
    lab.expect_logged(&["took over the mount"]);
    script::run(&cluster, &node, &format!("RESENDS={resends}{START}{checks}"), 2 * SOON)
        .unwrap_or_else(|error| panic!("{error}"));
}

#[test]
fn the_doctor_names_what_a_node_lacks() {
    check(
        r#"
write_site; K=/run/kubelet; mkdir -p $K/plugins $K/plugins_registry
(exec -a kubelet python3 -c 'import signal; signal.pause()' --root-dir=$K </dev/null &>/dev/null &)
doctor() { forebay-site doctor --role kubernetes; }
within 60 says "$K/plugins has no driver" doctor
mkdir $K/plugins/csi.forebay; refused 'does not answer' doctor
(forebay-csi node --endpoint unix://$K/plugins/csi.forebay/csi.sock --mount $M </dev/null &>/dev/null &)
within 60 says 'is not registered' doctor
# The doctor only connects to the registrar, so a second plugin stands in for it.
(forebay-csi node --endpoint unix://$K/plugins_registry/csi.forebay-reg.sock --mount $M </dev/null &>/dev/null &)
mount --make-private $(findmnt -no TARGET --target /mnt); refused 'not on a shared mount' doctor
mount --make-shared $(findmnt -no TARGET --target /mnt); within 60 says 'failed: 0' doctor
umount $M; refused 'is not mounted' doctor"#,
    );
}
