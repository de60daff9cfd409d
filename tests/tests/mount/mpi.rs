//! An Open MPI program with four ranks on two nodes: both MPI-IO implementations, and HDF5 on top of them.

use std::time::Duration;

use forebay_tests::cluster::MOUNT;
use forebay_tests::{ClusterSettings, Mounted, User, wait};

/// Timeout for Open MPI's daemon and for the program.
const SOON: Duration = Duration::from_secs(120);

/// Open MPI's remote launch agent. It saves the daemon's command line, which the test then runs on the other node.
const AGENT: &str = "#!/bin/sh
shift
echo \"$*\" >/run/lab/shared/orted.new
mv /run/lab/shared/orted.new /run/lab/shared/orted
";

/// The MPI program. Each rank reads what the next rank wrote.
const PROGRAM: &str = r#"
import sys, h5py, numpy as np
from mpi4py import MPI
comm, at = MPI.COMM_WORLD, sys.argv[1]
rank, ranks = comm.rank, comm.size
other, block = (rank + 1) % ranks, 1 << 20
assert len(set(comm.allgather(MPI.Get_processor_name()))) == 2

def opened(name, mode=MPI.MODE_CREATE | MPI.MODE_RDWR):
    return MPI.File.Open(comm, f"{at}/{name}", mode)

file = opened("blocks")  # Collectively, one block after the other.
for n in range(4):
    file.Write_at_all((n * ranks + rank) * block, np.full(block, n * ranks + rank, "u1"))
file.Close()
file, got = opened("blocks", MPI.MODE_RDONLY), np.empty(block, "u1")
for n in range(4):
    file.Read_at_all((n * ranks + other) * block, got)
    assert (got == n * ranks + other).all(), ("blocks", rank, n)
file.Close()

file = opened("columns")  # Ten numbers of each rank in turn.
column = MPI.INT.Create_vector(1000, 10, 10 * ranks).Commit()
file.Set_view(rank * 40, MPI.INT, column)
file.Write_all(np.arange(10000, dtype="i4") + rank * 100000)
file.Sync()
comm.Barrier()
file.Sync()
file.Set_view(other * 40, MPI.INT, column)
got = np.empty(10000, "i4")
file.Read_all(got)
assert (got == np.arange(10000) + other * 100000).all(), ("columns", rank)
file.Close()

file = opened("together")  # By a file pointer that all of them share.
for n in range(10):
    file.Write_shared(np.full(1000, rank, "u1"))
file.Close()
records = np.fromfile(f"{at}/together", "u1").reshape(-1, 1000)
assert (records == records[:, :1]).all() and (np.bincount(records[:, 0]) == 10).all(), ("together", rank)

if sys.argv[2] == "romio321":  # The other one takes no locks for that, and page caches do not promise it.
    file = opened("atomic")  # Each write is atomic, also among concurrent writers.
    file.Set_atomicity(True)
    for n in range(10):
        file.Write_at(0, np.full(10000, rank, "u1"))
        got = np.empty(10000, "u1")
        file.Read_at(0, got)
        assert (got == got[0]).all(), ("atomic", rank, n)
    file.Close()

with h5py.File(f"{at}/set.h5", "w", driver="mpio", comm=comm) as file:
    file.create_dataset("x", (ranks, 100000), dtype="f8")[rank] = np.arange(100000) * rank
with h5py.File(f"{at}/set.h5", "r") as file:
    assert (file["x"][other] == np.arange(100000) * other).all(), ("hdf5", rank)
print("rank", rank, "is right")
"#;

#[test]
fn ranks_on_two_nodes_write_files_together() {
    let at = Mounted::start(2, &ClusterSettings::small()).expect("a cluster, mounted");
    let shared = at.lab.shared();
    std::fs::write(shared.join("program.py"), PROGRAM).unwrap();
    std::fs::write(shared.join("agent"), AGENT).unwrap();
    at.client(0).shell(&User::root(), "chmod 1777 /run/lab/shared; chmod 755 /run/lab/shared/agent").unwrap();
    for implementation in ["ompio", "romio321"] {
        let hosts = [0, 1].map(|place| format!("{}:2", at.client(place).address())).join(",");
        let script = format!(
            "mkdir {implementation}; timeout 100 mpirun --mca io {implementation} --mca plm_rsh_agent /run/lab/shared/agent --mca btl self,tcp \
                --mca btl_tcp_if_include eth0 --mca oob_tcp_if_include eth0 --host {hosts} --map-by node -np 4 \
                /usr/bin/python3 -m mpi4py /run/lab/shared/program.py {MOUNT}/alice/{implementation} {implementation} 2>&1"
        );
        let said = std::thread::scope(|scope| {
            let program = scope.spawn(|| at.run(0, &script));
            let asked = shared.join("orted");
            wait::until_true("Open MPI asks for its daemon", SOON, || asked.exists()).unwrap();
            let daemon = std::fs::read_to_string(&asked).unwrap();
            std::fs::remove_file(&asked).unwrap();
            let other = at.client(1).command("/bin/bash").args(["-c", &daemon]).user(&User::alice());
            other.spawn(&at.client(1).log_path("orted")).unwrap();
            program.join().unwrap().unwrap()
        });
        assert_eq!(said.matches("is right").count(), 4, "{implementation}: {said}");
    }
}
