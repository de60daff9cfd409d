use std::collections::BTreeSet;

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
            entries[parent].is_rewritten_twice |= entries[parent].is_rewritten && !step.contains('+');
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
    let verdict = judge(&entries, Context { occasion, marker, now, has_generation: true, ..Context::default() });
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
            (Ended, "s1/__0_0.distcp s1/.metadata s2/other", "s1 Doubtful:s2"),
            (Ended, "config base.ckpt state", "base.ckpt state"),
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
fn plain_files_need_evidence_only_while_their_job_runs() {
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
            (Ended, "step-1/a step-1/b step-2/c", "step-1 step-2"),
            (Ended, "config step-1.pt step-2.pt step-3.pt<", "config step-1.pt step-2.pt Cut:step-3.pt"),
            (Ended, "step_1.csv step_2.csv step_3.csv!", "step_1.csv step_2.csv Doubtful:step_3.csv"),
            (Ended, "model_1 model_2 model_3!", "model_1 model_2 Doubtful:model_3"),
            (Periodic, "model_1 model_2 model_3", "Unproven: stop"),
            (Ended, "rank_1 rank_2 rank_1 rank_2!", "Doubtful: stop"),
            (
                Ended,
                "m_step1 m_step2 o_step2 m_step3 o_step3!",
                "m_step1 m_step2 o_step2 Doubtful:m_step3 Doubtful:o_step3",
            ),
            (Ended, "o_step2 m_step3 o_step3!", "m_step3 o_step2 Doubtful:o_step3"),
            (Periodic, "m_1.ckpt o_1.ckpt m_2.ckpt", "Unproven: stop"),
            (Ended, "db last db+!", "db last"),
            (Ended, "db step_1 step_2 db+!", "db step_1 step_2"),
            (Ended, "last best last", "best last"),
            (Ended, "config model.h5!", "Doubtful: stop"),
            (Ended, "last best last!", "Doubtful: stop"),
            (Ended, "step_1 step_2 last<", "step_1 step_2 Cut:last"),
            (Ended, "step_1 step_2 best_step_2!", "step_1 step_2 Doubtful:best_step_2"),
            (Ended, "step_1/a step_1/b<", "Doubtful:step_1 stop"),
            (Ended, "m/step_1 o/step_1 m/step_2 o/step_2<", "m o Doubtful:m/step_2 Cut:o/step_2"),
            (Periodic, "a/step_1 a/step_2 b/step_1", "a Unproven:b/step_1"),
            (Periodic, "step_1/a step_1/b step_2/a step_1/c", "step_1 Unproven:step_2"),
            (Ended, "step_1_loss_3 step_2_loss_2", "step_1_loss_3 step_2_loss_2"),
            (Ended, "a/step_1 a/step_2 a/step_3 b/step_1 b/step_2", "a b"),
            (Ended, "a/step_1 a/step_2 a/step_3 b/step_1!", "a Doubtful:b/step_1"),
            (Ended, "a/step_1 a/step_2 b/step_1 b/step_2!", "a b Doubtful:b/step_2"),
            (Ended, "step_1.a step_1.b step_2.a step_2.b!", "step_1.a step_1.b Doubtful:step_2.a Doubtful:step_2.b"),
            (Periodic, "config stderr~ model model model", "model"),
            (Periodic, "model other model model", "Unproven: stop"),
            (Ended, "epoch0_step1 epoch0_step2!", "epoch0_step1 Doubtful:epoch0_step2"),
            (Ended, "model model.tmp!", "model without:model.tmp"),
            (Ended, "step_3/model", "step_3"),
            (Ended, "model!", "Doubtful: stop"),
            (Ended, "model.pt<", "Cut: stop"),
            (Ended, "checkpoint-1/training_args.bin checkpoint-2/training_args.bin", "checkpoint-1 checkpoint-2"),
            (Success, "step_1/a step_2/a step_3/a!", "step_1 step_2 Doubtful:step_3"),
            (Success, "step_1/a step_1/b step_2/a", "step_1 step_2"),
            (Success, "step_1/a step_2/a step_2/b step_3/a", "step_1 step_2 step_3"),
            (Success, "step_1_loss_3 step_2_loss_2", "step_1_loss_3 step_2_loss_2"),
            (Success, "step_1 best_step_1 step_2", "best_step_1 step_1 step_2"),
            (Success, "a b log!", "a b"),
            (Asked, "a b!", "Doubtful: stop"),
        ],
    );
}

#[test]
fn no_sound_plain_file_is_deleted_or_left_out_in_silence() {
    let paths = ["step_1/a", "step_2/a", "step_2/b", "x/step_1", "y/step_2", "step_2.c", "m_1", "config"];
    for code in 0..paths.len().pow(3) * 3 {
        let [a, b, c] = [0, 1, 2].map(|digit| paths[code / 3 / paths.len().pow(digit) % paths.len()]);
        let steps = format!("{a} {b} {c}{}", ["", "!", "<"][code % 3]);
        let entries = written(&steps);
        let verdict = judge(&entries, Context { occasion: Occasion::Ended, ..Context::default() });
        for file in entries.iter().filter(|it| !it.is_directory && it.flaw != Some(Flaw::Short)) {
            let refused = verdict.unfinished.iter().find(|it| name::within(&it.path, &file.path));
            let is_whole = verdict.whole.iter().any(|at| entries[*at].path == file.path);
            assert!(refused.map_or(is_whole, |it| it.defect != Defect::Cut), "{steps}: {}", file.path);
        }
    }
}

#[test]
fn only_a_marker_a_format_or_the_job_proves_a_generation() {
    use Occasion::{Asked, Ended, Periodic, Success};
    let cases = [
        (Asked, "a b", Shown::Nothing, true),
        (Success, "a b", Shown::Nothing, true),
        (Success, "step_1 step_2!", Shown::Nothing, false),
        (Ended, "a b a b", Shown::End, false),
        (Ended, "a", Shown::End, false),
        (Periodic, "a a", Shown::End, true),
        (Periodic, "a a", Shown::Nothing, false),
        (Periodic, "step_1 step_2", Shown::End, false),
        (Ended, "last.ckpt", Shown::End, true),
        (Ended, "last.ckpt", Shown::Nothing, false),
        (Ended, "base.ckpt state", Shown::End, false),
        (Ended, "checkpoint-1/trainer_state.json checkpoint-2/a", Shown::Nothing, true),
    ];
    for (occasion, steps, shown, is_proven) in cases {
        let entries: Vec<_> = written(steps).into_iter().map(|it| Entry { shown, ..it }).collect();
        assert_eq!(
            judge(&entries, Context { occasion, ..Context::default() }).is_proven,
            is_proven,
            "{steps} {shown:?}"
        );
    }
}

#[test]
fn without_a_generation_a_bad_file_costs_only_itself() {
    let verdict = judge(&written("last best last best!"), Context { occasion: Occasion::Ended, ..Context::default() });
    assert_eq!((verdict.hindrance(Occasion::Ended), &verdict.whole[..]), (None, &[1][..]));
}

#[test]
fn a_step_that_has_outlived_the_one_before_is_whole() {
    let mut entries = written("step_2/a step_2/b");
    let periodic = Context { occasion: Occasion::Periodic, ..Context::default() };
    assert!(judge(&entries, periodic).whole.is_empty());
    entries[0].mtime.secs = 30;
    assert_eq!(judge(&entries, periodic).whole.len(), 2);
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
    let history = [
        ("m-1", false),
        ("m-1", false),
        ("log m-2", true),
        ("log m-2", true),
        ("m-2 b", false),
        ("log m-3", false),
        ("args last", false),
        ("args log last", true),
        ("log log log args last", false),
    ];
    for (steps, is_whole) in history {
        let context = Context { occasion: Occasion::Periodic, only_file: only_file.as_ref(), ..Context::default() };
        let verdict = judge(&written(steps), context);
        assert_eq!(!verdict.whole.is_empty(), is_whole, "{steps}");
        only_file = verdict.only_file;
    }
}

#[test]
fn a_save_whose_writer_may_have_unwound_needs_other_evidence() {
    use Defect::{Doubtful, Interrupted};
    use Occasion::{Asked, Ended, Periodic, Success};
    use Shown::{End, Likely, Nothing};
    let (failed, ended) = (Some(Doubt::Failed), Some(Doubt::Ended));
    let cases = [
        (Ended, failed, 1_000, Nothing, 100, Some(Doubtful)),
        (Ended, failed, 99_999, Nothing, 0, None),
        (Ended, failed, 99_999, Shown::Unended, 0, Some(Interrupted)),
        (Ended, ended, 99_999, Nothing, 0, None),
        (Ended, ended, 1_000, Nothing, 0, Some(Doubtful)),
        (Periodic, failed, 1_000, Nothing, 100, Some(Interrupted)),
        (Success, failed, 1_000, Nothing, 0, Some(Interrupted)),
        (Success, ended, 1_000, Nothing, 0, None),
        (Periodic, ended, 100_001, Nothing, 30, Some(Interrupted)),
        (Periodic, ended, 100_001, Nothing, 100, None),
        (Ended, failed, 99_000, Likely, 0, None),
        (Ended, failed, 1_000, Likely, 0, Some(Doubtful)),
        (Asked, failed, 1_000, Nothing, 0, None),
        (Ended, failed, 1_000, End, 0, None),
        (Ended, failed, 100_000, Nothing, 0, None),
        (Ended, None, 1_000, Nothing, 100, None),
        (Periodic, ended, 1_000, Nothing, 100, Some(Interrupted)),
    ];
    for (first, both) in [("state", "state state"), ("step-1", "step-1 step-2"), ("1.ckpt", "1.ckpt 2.ckpt")] {
        let sized =
            |steps| written(steps).into_iter().map(|it| Entry { size_bytes: 100_000, ..it }).collect::<Vec<_>>();
        let only_file = judge(&sized(first), Context { occasion: Asked, ..Context::default() }).only_file;
        for case @ (occasion, doubt, size_bytes, shown, secs, defect) in cases {
            let (mut entries, now) = (sized(both), Timestamp { secs, nanos: 0 });
            let context = Context { occasion, now, only_file: only_file.as_ref(), ..Context::default() };
            let last = entries.len() - 1;
            (entries[last].size_bytes, entries[last].shown) = (size_bytes, shown);
            // A look before the node has marked the file must not make it its own measure.
            let only_file = judge(&entries, context).only_file;
            entries[last].doubt = doubt;
            let verdict = judge(&entries, Context { only_file: only_file.as_ref(), ..context });
            assert_eq!(verdict.unfinished.first().map(|it| it.defect), defect, "{both} {case:?}");
        }
    }
}
