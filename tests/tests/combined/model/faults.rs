//! Full drives and quotas, paused clients and cut links. Every call that succeeds has its effect, or a reported conflict.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::FileExt;

use super::Run;

/// What a client logs about a conflict.
pub(super) const CONFLICT: &[&str] = &["dropped writes that conflict", "request failed*until its lease expired"];

/// `uneven` prints the free MiB that are not certain to take stripes. Each group has an equal part of its drives, and a
/// stripe needs room in each part. Balancing makes the parts unequal. New stripes also avoid a drive that seems slow, as
/// one can on a busy machine.
const UNEVEN: &str = r#"uneven() { fb status --json | python3 -c '
import json, sys
drives, groups = json.load(sys.stdin)["drives"], json.loads(sys.argv[1])
free, slots = {it["id"]: it["free_bytes"] for it in drives}, sum(groups, [])
well = [it["free_bytes"] for it in drives if it["health"] == "well"]
in_groups = sum(len(group) * min(free[it] // slots.count(it) for it in group) for group in groups)
print(sum(free.values()) - min(in_groups, len(well) * min(well)) >> 20)
' "$(forebay-nodes groups $HOSTS $KEY)"; }"#;

impl Run {
    /// A killed client looks like a paused one. Until its session ends, it keeps its grant, and copies wait for it.
    pub(super) fn expire_killed_clients(&self) {
        self.shell(0, "if [ -e $T/killed ]; then forebay-nodes expire $HOSTS $KEY $(<$T/killed); fi");
    }

    /// Writes new files on both nodes, without a sync, until three writes have failed with `full`.
    fn write_until(&mut self, dir: &str, full: ErrorKind) {
        // The tiering policy would free space as fast as it is used.
        self.shell(0, "setfattr -n trusted.forebay.hold.fill -v 1 $M/data");
        let (mut refused, name) = (0, self.new_name("f"));
        for number in 0..1000 {
            let (node, path, mut data) = (self.below(2), format!("{dir}/{name}-{number}"), self.noise());
            let (mut file, mut done) = (File::create(self.data(node).join(&path)).unwrap(), 0);
            while done < data.len() {
                match file.write(&data[done..]) {
                    Ok(bytes) => done += bytes,
                    Err(error) => {
                        assert_eq!(error.kind(), full, "{path}");
                        data.truncate(done);
                        refused += 1;
                    }
                }
            }
            println!("n{}: wrote {done} bytes of {path}", node + 1);
            nix::unistd::close(file).unwrap();
            if data.is_empty() {
                // Other operations map the model's files, which therefore are not empty.
                assert_eq!(fs::read(self.data(1 - node).join(&path)).unwrap(), data);
                fs::remove_file(self.data(node).join(&path)).unwrap();
            } else {
                self.live.insert(path, data);
            }
            if refused == 3 {
                self.shell(0, "setfattr -x trusted.forebay.hold.fill $M/data");
                return self.sync_nodes();
            }
        }
        panic!("{dir} does not fill up");
    }

    fn sync_nodes(&self) {
        for node in 0..2 {
            self.shell(node, "forebay local sync");
        }
    }

    pub(super) fn fill_quota(&mut self) {
        let dir = self.directory();
        let used =
            r#"field 'sum(it["used_bytes"] for it in j if it["owner"] == "user root")' fs quota list demo --all"#;
        self.shell(0, &format!("fb fs quota set demo --user 0 --hard-limit $(($({used}) + 2000000))"));
        self.write_until(&dir, ErrorKind::QuotaExceeded);
        self.shell(0, "fb fs quota unset demo --user 0");
    }

    /// A reservation takes the drives' space, because writing it would take minutes. About 100 MiB cannot be reserved.
    pub(super) fn fill_drives(&mut self) {
        let dir = self.directory();
        self.expire_killed_clients();
        // `uneven` fails until every host has reported its drives to a new leader.
        let reserve = "reserve() { local spare; spare=$(uneven) && \
            fallocate -l $(($(df --output=avail -BM $M | tr -dc 0-9) - 130 - spare))M $M/ballast; }";
        let fill = r#"(within 60 reserve) || fail "$(df -BM $M; forebay-nodes groups $HOSTS $KEY; fb status -v)""#;
        println!("{}", self.shell(0, &format!("{UNEVEN}; {reserve}; {fill}; echo drives differ by $(uneven) MiB")));
        self.shell(0, "mkdir $M/rest; setfattr -n trusted.forebay.hold.fill -v 1 $M/rest; fill $M/rest; rm $M/rest/[12]; sync $M/rest");
        self.write_until(&dir, ErrorKind::StorageFull);
        self.shell(0, "truncate -s 0 $M/ballast; rm -r $M/ballast $M/rest; sync $M; has_room() { noise $M/room 1M; }; within 60 has_room; rm $M/room; sync $M");
    }

    /// A node has unsent files and bytes when it loses its leases. The other node writes into the same file.
    pub(super) fn isolate_client(&mut self) {
        let (node, path, dir) = (self.below(2), self.file(), self.new_name("late"));
        let (isolate, back) = match self.cuts_link {
            true => ("cut_off", "mend"),
            false => ("pkill -STOP -x forebay-client", "pkill -CONT -x forebay-client"),
        };
        self.cuts_link ^= true;
        let (size, files) = (self.live[&path].len(), [(); 4].map(|()| (self.new_name("f"), self.noise())));
        let [early, late] = [(); 2].map(|()| (self.below(size), self.noise()));
        let sources = self.lab.shared().join(&dir);
        fs::create_dir_all(sources.join(&dir)).unwrap();
        fs::write(sources.join("early"), &early.1).unwrap();
        for (name, data) in files {
            fs::write(sources.join(&dir).join(&name), &data).unwrap();
            self.live.insert(format!("{dir}/{name}"), data);
        }
        // The writer is a process of its own, because every child of this one would flush the file.
        let writer = format!(
            "import os; f = os.open('$M/data/{path}', os.O_WRONLY); os.pwrite(f, open('early', 'rb').read(), {}); \
             open('written', 'w'); open('go').read(); os.fsync(f)",
            early.0
        );
        let start = format!("(python3 -c \"{writer}\" || true; touch ended) &>said & within 60 test -e written");
        self.shell(node, &format!("cd $T/{dir}; mkfifo go; {start}; cp -r {dir} $M/data; {isolate}"));
        let file = File::options().write(true).open(self.data(1 - node).join(&path)).unwrap();
        file.write_all_at(&late.1, late.0 as u64).and_then(|()| file.sync_all()).unwrap();
        drop(file);
        self.shell(1 - node, "ls -lR $M/data >/dev/null");

        let said = self.shell(node, &format!("{back}; cd $T/{dir}; : >go; within 90 test -e ended; cat said"));
        if !said.is_empty() {
            let overlap = early.0 < late.0 + late.1.len() && late.0 < early.0 + early.1.len();
            assert!(overlap && said.contains("Input/output error"), "{said}");
            let accept = format!("within 30 setfattr -x user.forebay.incomplete {path}");
            self.shell(node, &format!("cd $M/data; refused error sync {path}; refused . forebay local sync; {accept}"));
        }
        self.sync_nodes();
        let model = self.live.get_mut(&path).unwrap();
        for (offset, data) in [early, late] {
            model.resize(model.len().max(offset + data.len()), 0);
            model[offset..offset + data.len()].copy_from_slice(&data);
        }
    }
}
