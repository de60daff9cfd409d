use super::*;

#[tokio::test]
async fn only_tasks_of_one_array_with_the_same_command_are_combined() {
    let (batches, ran) = (&Batches::default(), &Mutex::new(Vec::new()));
    let join = |job: &'static str, command: &'static str| async move {
        let combined = |tasks: JobRef| async move {
            ran.lock().unwrap().push(tasks.0);
            command == "works"
        };
        batches.join(&JobRef(job.into()), command, combined).await
    };
    let results = tokio::join!(
        join("7_1", "works"),
        join("7_2", "works"),
        join("7_3", "fails"),
        join("7_4", "fails"),
        join("8_1", "works"),
        join("9", "works"),
    );
    assert_eq!(results, (true, true, false, false, false, false));
    let mut ran = ran.lock().unwrap().clone();
    ran.sort();
    assert_eq!(ran, ["7_[1,2]", "7_[3,4]"]);
}
