use super::*;

const PARTITIONS: &str = "\
PartitionName=low AllocNodes=ALL QoS=N/A GraceTime=30 MaxNodes=9 Nodes=n[1-4] PriorityTier=1 PreemptMode=REQUEUE
PartitionName=kept QoS=hour GraceTime=0 Nodes=n[1-4] PriorityTier=1 PreemptMode=REQUEUE
PartitionName=high QoS=N/A GraceTime=0 Nodes=n[2-3] PriorityTier=9 PreemptMode=OFF
PartitionName=gpu QoS=N/A GraceTime=0 Nodes=g[1-2] PriorityTier=9 PreemptMode=OFF";
const QOS: &str = "\
low|0||cluster|00:02:00||
hour|0||cluster|00:00:00|01:00:00|
own|0||cluster|00:00:00|00:01:00|DenyOnLimit,OverPartQOS
high|0|low,hour,own,high|cluster|00:00:00||";
const MINUTE: Millis = 60_000;

/// The grace time of a job that has run on n1 and n2 for ten minutes. Each job is a partition and a QOS.
fn grace(config: &str, urgent: (&str, &str), victim: (&str, &str)) -> Option<Millis> {
    let job = |(partition, qos): (&str, &str)| SlurmJob {
        partition: partition.into(),
        qos: qos.into(),
        nodes: "n[1-2]".into(),
        priority: Some(500),
        ..SlurmJob::default()
    };
    let config = format!("{config}\nPreemptMode = REQUEUE\nPreemptType = preempt/partition_prio");
    Priorities::parse(&config, PARTITIONS, QOS).preempts(&job(urgent), &job(victim), 10 * MINUTE)
}

#[test]
fn a_victim_must_run_on_a_node_of_the_urgent_jobs_partition() {
    for (config, grace_ms) in [("", 30_000), ("PreemptType = preempt/qos", 2 * MINUTE)] {
        for (partition, expected) in [("high", Some(grace_ms)), ("gpu,high", Some(grace_ms)), ("gpu", None)] {
            assert_eq!(grace(config, (partition, "high"), ("low", "low")), expected, "{config} {partition}");
        }
    }
    assert_eq!(grace("", ("gpu,low", "high"), ("low", "low")), None, "each partition has only one of the conditions");
    assert_eq!(grace("PreemptType = preempt/qos", ("high", "high"), ("low", "high")), None);
}

#[test]
fn slurms_exemptions_hold() {
    for (config, is_preempted) in [
        ("PreemptExemptTime = NONE", true),
        ("PreemptExemptTime = 00:10:00", true),
        ("PreemptExemptTime = 00:10:01", false),
        ("PreemptExemptTime = 1-00:00:00", false),
        ("PreemptParameters = youngest_first,min_exempt_priority=500", true),
        ("PreemptParameters = min_exempt_priority=499", false),
        ("PreemptParameters = send_user_signal", false),
        ("SlurmctldParameters = preempt_send_user_signal", false),
        ("PreemptMode = REQUEUE,PRIORITY", false),
        ("PreemptMode = OFF", false),
    ] {
        assert_eq!(grace(config, ("high", "high"), ("low", "low")).is_some(), is_preempted, "{config}");
    }
    for (victim, is_preempted) in [(("low", "hour"), false), (("kept", "low"), false), (("kept", "own"), true)] {
        assert_eq!(grace("", ("high", "high"), victim).is_some(), is_preempted, "{victim:?}");
    }
}
