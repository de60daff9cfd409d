use super::*;

#[tokio::test]
#[should_panic(expected = "a thread or task has panicked")]
async fn a_panic_in_a_task_fails_the_test() {
    let _check = PanicCheck::new();
    let _ = tokio::spawn(async { panic!("injected into a task") }).await;
}
