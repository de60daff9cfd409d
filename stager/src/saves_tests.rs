use super::*;

/// Builds a directory from what a program has done, 10 s apart. After a path, `+` appends to it, `!` dies with it open,
/// `~` keeps it open and `<` cuts it short. A path that comes again is rewritten.
fn written(steps: &str) -> Vec<Entry> {
    let mut entries = vec![Entry { is_directory: true, ..Entry::default() }];
    for (secs, step) in (10..).step_by(10).zip(steps.split_whitespace()) {
        let (now, path) = (Timestamp { secs, nanos: 0 }, step.trim_end_matches(['+', '!', '~', '<']));
        let mut parent = 0;
        for part in name::with_parents(path).collect::<Vec<_>>().into_iter().rev() {
            let known = entries.iter().position(|it| it.path == part);
            if known.is_none() {
                (entries[parent].mtime, entries[parent].ctime) = (now, now);
                let is_directory = part != path;
                entries.push(Entry { path: part.into(), parent, is_directory, btime: now, ..Entry::default() });
            }
            parent = known.unwrap_or(entries.len() - 1);
            entries[parent].is_rewritten |= known.is_some() && part == path && !step.contains('+');
        }
        let flaws = [('!', Flaw::Abandoned), ('~', Flaw::Open), ('<', Flaw::Short)];
        let file = &mut entries[parent];
        (file.mtime, file.ctime, file.flaw) = (now, now, flaws.iter().find(|it| step.ends_with(it.0)).map(|it| it.1));
    }
    entries
}

/// The top names of the whole saves, then each other one with its defect, and `stop` if no generation can be taken.
fn judged(steps: &str, marker: Option<&str>, occasion: Occasion) -> String {
    let entries = written(steps);
    let now = entries.iter().map(|it| it.mtime).max().unwrap();
    let verdict = judge(&entries, Context { occasion, marker, now, ..Context::default() });
    let whole: BTreeSet<_> = verdict.whole.iter().filter_map(|at| entries[*at].path.split('/').next()).collect();
    let mut words: Vec<String> = whole.into_iter().map(str::to_owned).collect();
    words.extend(verdict.unfinished.iter().map(|it| format!("{:?}:{}", it.defect, it.path)));
    words.extend(verdict.flawed.iter().map(|path| format!("without:{path}")));
    words.extend(verdict.hindrance(occasion).map(|_| "stop".to_owned()));
    words.join(" ")
}

#[track_caller]
fn check(marker: Option<&str>, cases: &[(Occasion, &str, &str)]) {
    let wrong = cases.iter().map(|&(occasion, steps, wanted)| (steps, judged(steps, marker, occasion), wanted));
    let wrong: Vec<_> = wrong.filter(|(_, found, wanted)| found != wanted).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn the_saves_of_known_trainers_are_judged_one_by_one() {
    use Occasion::{Ended, Periodic, Success};
    let trainer = "checkpoint-10/training_args.bin checkpoint-10/trainer_state.json";
    check(
        None,
        &[
            (
                Periodic,
                &format!("runs/events.out.tfevents.1~ {trainer} checkpoint-20/config.json"),
                "checkpoint-10 Cut:checkpoint-20",
            ),
            (
                Periodic,
                &format!("{trainer} checkpoint-10/rng_state_1.pth model.safetensors~"),
                "checkpoint-10 without:model.safetensors",
            ),
            (Ended, &format!("{trainer} checkpoint-20/trainer_state.json!"), "checkpoint-10 Cut:checkpoint-20"),
            (Ended, "checkpoint-10/training_args.bin", "Cut:checkpoint-10 stop"),
            (Success, &format!("{trainer} checkpoint-20/training_args.bin"), "checkpoint-10"),
            (Success, &format!("{trainer} model.safetensors<"), "checkpoint-10 Unproven:model.safetensors stop"),
            (
                Periodic,
                "epoch=1.ckpt last.ckpt metrics.csv~ epoch=2.ckpt~",
                "epoch=1.ckpt last.ckpt Doubtful:epoch=2.ckpt",
            ),
            (Periodic, "epoch=1.ckpt last.ckpt~", "epoch=1.ckpt Doubtful:last.ckpt stop"),
            (Ended, "epoch=1.ckpt last.ckpt!", "epoch=1.ckpt Cut:last.ckpt"),
            (Ended, "__0_0.distcp __1_0.distcp .metadata train.log!", ".metadata __0_0.distcp __1_0.distcp"),
            (Ended, "__0_0.distcp __1_0.distcp .metadata __0_0.distcp", "Cut: stop"),
            (Success, "s1/mp_rank_00_model_states.pt latest best/mp_rank_00_model_states.pt", "best s1"),
            (Ended, "s1/__0_0.distcp s1/.metadata s2/__0_0.distcp", "s1 Cut:s2"),
            (
                Ended,
                "1/_CHECKPOINT_METADATA 1/default/d 2.orbax-checkpoint-tmp/_CHECKPOINT_METADATA",
                "1 Cut:2.orbax-checkpoint-tmp",
            ),
            (Ended, "s1/mp_rank_00_model_states.pt latest s2/mp_rank_00_model_states.pt", "s1 Cut:s2"),
            (Ended, "a1.ckpt/c/mp_rank_00_model_states.pt a1.ckpt/latest a2.ckpt/__0_0.distcp", "a1.ckpt Cut:a2.ckpt"),
        ],
    );
}

#[test]
fn a_users_marker_ends_a_save_and_logs_block_nothing() {
    use Occasion::{Ended, Periodic, Success};
    check(
        Some("done,*.ok"),
        &[
            (Periodic, "history.csv model done train.log~ history.csv+~", "done model"),
            (Periodic, "state.csv done state.csv", "Doubtful: stop"),
            (Ended, "a done eval.json", "a done"),
            (Ended, "a b done a", "Doubtful: stop"),
            (Ended, "a done a done!", "Doubtful: stop"),
            (Ended, "a b", "Doubtful: stop"),
            (Ended, "s10/a s10/done s20/a s20/done s30/a best/a", "s10 s20 Cut:s30"),
            (Ended, "rank0/a rank1/a rank0/done", "rank0"),
            (Ended, "m-1 1.ok m-2!", "1.ok m-1 Cut:m-2"),
            (Ended, "m-1 1.ok m-2", "1.ok m-1 Unproven:m-2"),
            (Success, "s80/a s80/done runs/events", "s80"),
            (Success, "a done results.json", "a done results.json"),
            (Success, "a done a", "Doubtful: stop"),
        ],
    );
}

#[test]
fn plain_files_count_only_if_something_shows_that_they_are_whole() {
    use Occasion::{Asked, Ended, Periodic, Success};
    check(
        None,
        &[
            (Periodic, "model", "Unproven: stop"),
            (Periodic, "model model log~", "model"),
            (Periodic, "model a.log b.log c.log d.log e.log f.log", "Unproven: stop"),
            (Ended, "model a.log", "model"),
            (Periodic, "model optimizer model optimizer", "Unproven: stop"),
            (Periodic, "ckpt-0 ckpt-1 ckpt-0", "Unproven: stop"),
            (Periodic, "step-1/a step-1/b step-2/a", "step-1 Unproven:step-2"),
            (Ended, "step-1/a step-1/b step-2/a", "step-1 Doubtful:step-2"),
            (Ended, "step-1/a step-1/b step-2/c", "step-1 Unproven:step-2"),
            (Ended, "config step-1.pt step-2.pt step-3.pt<", "step-1.pt step-2.pt Cut:step-3.pt"),
            (Ended, "model model.tmp!", "model without:model.tmp"),
            (Ended, "step_3/model", "Unproven: stop"),
            (Ended, "model!", "Doubtful: stop"),
            (Ended, "model.pt<", "Cut: stop"),
            (Ended, "checkpoint-1/training_args.bin checkpoint-2/training_args.bin", "checkpoint-1 checkpoint-2"),
            (Success, "step_1/a step_2/a step_3/a!", "step_1 step_2 Cut:step_3"),
            (Success, "step_1/a step_1/b step_2/a", "step_1 Unproven:step_2"),
            (Success, "step_1/a step_2/a step_2/b step_3/a", "step_1 step_2 step_3"),
            (Success, "step_1_loss_3 step_2_loss_2", "step_1_loss_3 step_2_loss_2"),
            (Success, "step_1 best_step_1 step_2", "best_step_1 step_1 step_2"),
            (Success, "a b log!", "a b"),
            (Asked, "a b!", "Doubtful: stop"),
        ],
    );
}

#[test]
fn a_job_that_has_asked_for_a_generation_gets_it_back_after_half_a_save() {
    for (steps, defect) in [("a b a", Defect::Doubtful), ("a b a b", Defect::Unproven)] {
        let asked_at = Some(Timestamp { secs: 25, nanos: 0 });
        let verdict = judge(&written(steps), Context { occasion: Occasion::Ended, asked_at, ..Context::default() });
        assert_eq!(verdict.unfinished[0].defect, defect, "{steps}");
    }
}

#[test]
fn an_only_file_counts_once_it_has_replaced_another() {
    let mut only_file = None;
    // Each log shifts the time at which the file is created.
    let history =
        [("m-1", false), ("m-1", false), ("log m-2", true), ("log m-2", true), ("m-2 b", false), ("log m-3", false)];
    for (steps, is_whole) in history {
        let context = Context { occasion: Occasion::Periodic, only_file: only_file.as_ref(), ..Context::default() };
        let verdict = judge(&written(steps), context);
        assert_eq!(!verdict.whole.is_empty(), is_whole, "{steps}");
        only_file = verdict.only_file;
    }
}

#[test]
fn a_plain_save_that_has_shrunk_counts_only_if_its_program_has_lived_on() {
    use Occasion::{Asked, Ended, Periodic, Success};
    let cases = [
        (Ended, 1_000, false, 100, Some(Defect::Doubtful)),
        (Ended, 1_000, true, 0, None),
        (Ended, 99_990, false, 0, None),
        (Periodic, 1_000, false, 30, Some(Defect::Unproven)),
        (Periodic, 1_000, false, 100, None),
        (Success, 1_000, false, 0, None),
    ];
    for (first, both) in [("state", "state state"), ("step-1", "step-1 step-2")] {
        let sized =
            |steps| written(steps).into_iter().map(|it| Entry { size_bytes: 100_000, ..it }).collect::<Vec<_>>();
        let only_file = judge(&sized(first), Context { occasion: Asked, ..Context::default() }).only_file;
        for (occasion, size_bytes, is_verified, secs, defect) in cases {
            let (mut entries, now) = (sized(both), Timestamp { secs, nanos: 0 });
            let last = entries.last_mut().unwrap();
            (last.size_bytes, last.is_verified) = (size_bytes, is_verified);
            let verdict =
                judge(&entries, Context { occasion, now, only_file: only_file.as_ref(), ..Context::default() });
            assert_eq!(verdict.unfinished.first().map(|it| it.defect), defect, "{both} {occasion:?} {size_bytes}");
        }
    }
}
