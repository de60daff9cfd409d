use forebay_env::MemoryKv;

use super::*;
use crate::core::{Core, Input, Policy, SlurmJob, SlurmState};

fn some_record() -> Record {
    let mut core = Core::new(Policy::default());
    let job = SlurmJob {
        job: 7,
        submit_s: 100,
        uid: 1000,
        state: SlurmState::Pending,
        admin_comment: "forebay:req in s3://b/k/ as=x".into(),
        ..SlurmJob::default()
    };
    core.step(1, Input::Snapshot(vec![job]), &mut Vec::new());
    core.find(7).unwrap().clone()
}

#[test]
fn written_records_survive_a_crash() {
    let kv = Arc::new(MemoryKv::new());
    let record = some_record();
    Journal::new(kv.clone()).write(&[Effect::Journal(Box::new(record.clone()))]).unwrap();
    kv.crash(0);
    assert_eq!(Journal::new(kv.clone()).load().unwrap(), std::slice::from_ref(&record));
    Journal::new(kv.clone()).write(&[Effect::Forget(record.key)]).unwrap();
    assert!(Journal::new(kv).load().unwrap().is_empty());
}

#[test]
fn a_record_of_another_version_is_refused_and_named() {
    let kv = Arc::new(MemoryKv::new());
    let mut batch = Batch::default();
    batch.put(key_of(&some_record().key), vec![99, b'{', b'}']);
    kv.write(batch, Durability::Flushed).unwrap();
    let error = Journal::new(kv).load().unwrap_err();
    assert!(error.to_string().contains("format 99"), "{error}");
}

#[test]
fn a_damaged_record_is_refused() {
    let kv = Arc::new(MemoryKv::new());
    let mut batch = Batch::default();
    batch.put(key_of(&some_record().key), vec![RECORD_VERSION, b'{']);
    kv.write(batch, Durability::Flushed).unwrap();
    assert!(matches!(Journal::new(kv).load(), Err(JournalError::Damaged { .. })));
}

#[test]
fn record_of_0_1_0_loads_and_can_be_retried() {
    let value = [&[RECORD_VERSION][..], include_bytes!("../samples/record-released.json")].concat();
    let core = Core::recover(Policy::default(), vec![decode(b"job", &value).unwrap()], 10_000);
    assert_eq!(core.may_retry(core.find(7).unwrap()), Ok(()));
}

#[test]
fn a_restore_makes_a_ready_job_stage_again_once() {
    let journal = Journal::new(Arc::new(MemoryKv::new()));
    let mut ready = Record { stage: Stage::Ready, ..some_record() };
    ready.view.exists = true;
    journal.write(&[Effect::Journal(Box::new(ready.clone()))]).unwrap();
    let mut identity = Identity { cluster: "c".into(), fs: FsId(1), restore: None };
    assert!(!journal.follow(&identity).unwrap());
    assert_eq!(journal.load().unwrap(), [ready]);
    identity.restore = Some("1".into());
    assert!(journal.follow(&identity).unwrap());
    let record = journal.load().unwrap().remove(0);
    assert_eq!((record.stage, record.view.exists, record.hold.wanted), (Stage::Admitted, false, true));
    assert!(!journal.follow(&identity).unwrap());
}
