//! The manual's recipes, with the real programs. `tests/workflow-engines` installs them.

use forebay_tests::SiteSettings;

use super::Workflows;

const MANUAL: &str = include_str!("../../../../docs/jobs/workflows.md");

const PREPARE: &str = r#"
export PATH=/run/lab/bin/workflow-engines/bin:$PATH HOME=$D
test -e /run/lab/bin/workflow-engines/installed || fail "run tests/workflow-engines first"
mkdir data; seq 3 >data/a.txt; seq 5 >data/b.txt
"#;

/// Returns the code blocks below a heading of the manual, with the case's directory as the tier.
fn recipe(heading: &str, case: &str) -> Vec<String> {
    let section = MANUAL.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    let blocks = section.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap().1);
    blocks.map(|block| block.replace("/srv/cold", &format!("/run/lab/cold/{case}"))).collect()
}

fn run(case: &str, file: (&str, &str), command: &str, check: &str) {
    let (name, text) = file;
    let script = format!("{PREPARE}cat >{name} <<'END'\n{text}END\nas_user alice {command}\n{check}");
    Workflows::start(&SiteSettings::default()).run(case, &script);
}

#[test]
fn long_snakemake_runs_a_pipeline() {
    let blocks = recipe("Snakemake", "snakemake");
    run("snakemake", ("Snakefile", &blocks[0]), &blocks[1], r#"same "$(xargs <results/total)" '3 5'"#);
}

#[test]
fn long_submitit_runs_an_array() {
    let check = r#"same "$(cat results/0/a results/1/b | xargs)" '3 5'"#;
    run("submitit", ("run.py", &recipe("submitit", "submitit")[0]), "python3 run.py", check);
}

#[test]
fn long_dask_delivers_its_workers_results() {
    let check = r#"same "$(cat results/*/a results/*/b | xargs)" '3 5'; test -z "$(find results -name tmp)""#;
    run("dask", ("run.py", &recipe("Dask", "dask")[0]), "python3 run.py", check);
}

#[test]
fn long_lmdb_opens_a_staged_database() {
    let job = r#"#!/bin/bash -e
#FOREBAY in file://%d/db/ as=frozen
#FOREBAY in file://%d/db/ as=own mode=cow
python3 -c '
import lmdb, os
with lmdb.open(os.environ["FOREBAY_IN_OWN"]).begin(write=True) as own: own.put(b"key", b"changed")
print(lmdb.open(os.environ["FOREBAY_IN_FROZEN"], readonly=True).begin().get(b"key").decode())'
"#;
    let fill = r#"python3 -c 'import lmdb
with lmdb.open("db").begin(write=True) as db: db.put(b"key", b"value")'"#;
    run("lmdb", ("job.sh", job), fill, r#"j=$(submit alice <job.sh); completes $j; same "$(<$j.log)" value"#);
}

/// Spark's tasks write below `_temporary`, and its commit renames their files into place.
const SPARK: &str = r#"
cat >run.py <<'END'
import sys
from pyspark.sql import SparkSession
spark = SparkSession.builder.master("local[2]").config("spark.ui.enabled", "false").getOrCreate()
step, source, target = sys.argv[1:]
if step == "make":
    spark.range(100_000).selectExpr("id", "id % 5 as day").write.partitionBy("day").parquet(target)
else:
    for factor in 1, 2:
        doubled = spark.read.parquet(source).selectExpr(f"id * {factor} as id", "day")
        doubled.write.mode("overwrite").partitionBy("day").parquet(target)
    print("result", *spark.read.parquet(target).selectExpr("count(*)", "sum(id)").first())
END
export SPARK_LOCAL_IP=127.0.0.1; P=$M/spark; install -d -o alice $P
delivers $(submit alice --forebay="out $P/made $U/table/" <<<"python3 run.py make - $P/made"); test -e table/_SUCCESS
as_user alice forebay link $U/table/ $P/table
j=$(submit alice --forebay="in $P/table; out $P/doubled $U/doubled/" <<<"python3 run.py double $P/table $P/doubled")
delivers $j; says 'result 100000 9999900000$' cat $j.log
same "$(ls doubled | grep -c ^day=)" 5; test -e doubled/_SUCCESS; test -z "$(find $P/made $P/doubled -name _temporary)"
"#;

#[test]
fn long_spark_reads_a_link_and_commits_parquet() {
    Workflows::start(&SiteSettings::default()).run("spark", &format!("{PREPARE}{SPARK}"));
}

/// The image has a C library, and the library path that `apptainer build` gives every image.
const JOB_OUT_IN_APPTAINER: &str = r#"
home=/run/lab/bin/apptainer; test -e $home || fail "run tests/run --long slurm, which installs Apptainer"
mkdir -p image/{dev,etc,proc,sys,tmp,var/tmp,.singularity.d/libs}; touch image/etc/{hosts,passwd,group}
mkdir -p image/.singularity.d/env; echo "export LD_LIBRARY_PATH=/.singularity.d/libs" >image/.singularity.d/env/99-base.sh
cp --parents /bin/sh $(ldd $(command -v forebay) | grep -o '/[^ ]*') image
{ cat $home/etc/apptainer/apptainer.conf; forebay-site gen apptainer; } >apptainer.conf
j=$(submit alice <<END
#FOREBAY scratch
echo weights >\$FOREBAY_WORK/model
$home/bin/apptainer --config apptainer.conf exec --no-home image $(readlink -f $(command -v forebay)) job out work:model $U/out/
END
)
completes $j; same "$(<out/model)" weights
"#;

#[test]
fn long_apptainer_runs_job_out_with_the_generated_binds() {
    Workflows::start(&SiteSettings::default()).run("apptainer", JOB_OUT_IN_APPTAINER);
}
