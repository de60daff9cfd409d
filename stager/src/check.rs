//! `forebay job check`: validates a script's directives without submitting it.

use forebay_control::stager::{CheckReport, InputStatus, OutputStatus, Problem};
use forebay_directive::{Conflict, Directives, Input, Output, Ready, Substitutions, Uri, Version};
use forebay_wire::tier::{LeftOut, LeftOutReason, TierUser};

use crate::access::Use;
use crate::core::datasets::{Space, too_large};
use crate::core::{Probed, WorkspaceRecord, read_directives, user_problem};
use crate::fs::{StagingDirection, problem_of};
use crate::inspect::{Inspect, Survey};
use crate::perform::{Performer, no_generation, tier_user};

/// The check of one script.
pub struct Checker<'a> {
    /// Applies the access rules and finds tiers.
    pub performer: &'a Performer,
    /// Lists sources and tries destinations.
    pub inspector: Option<&'a dyn Inspect>,
    /// The script.
    pub script: &'a str,
    /// Bytes per second at which recent jobs were staged.
    pub rate: Option<u64>,
    /// The high watermark, which no request may exceed.
    pub high_percent: u8,
}

/// The user that a script is checked for, and stand-ins for the values that only a submitted job has.
struct Submitter {
    user: TierUser,
    with: Substitutions,
}

impl Submitter {
    async fn find(uid: u32, gid: u32) -> Result<Self, Problem> {
        let user = tier_user(uid, gid).await?;
        let account = nix::unistd::User::from_uid(uid.into()).ok().flatten();
        let with = Substitutions {
            job: 1,
            array_job: Some(1),
            array_task: Some(0),
            user: account.as_ref().map_or_else(|| uid.to_string(), |user| user.name.clone()),
            job_name: "job".into(),
            work_dir: account.map_or_else(|| "/".into(), |user| user.dir.display().to_string()),
        };
        Ok(Self { user, with })
    }

    fn resolve(&self, uri: &Uri) -> Result<String, Problem> {
        let place = uri.resolve(&self.with).map(|place| place.to_string());
        place.map_err(|error| user_problem("E-DIR-VALUE", error.to_string(), "correct the directive"))
    }
}

/// Whether a URI can be expanded before the job is submitted, that is, it uses no substitution but `%u`.
fn is_fixed(uri: &Uri) -> bool {
    !uri.as_str().replace("%%", "").replace("%u", "").contains('%')
}

fn is_array(script: &str) -> bool {
    let mut options = script.lines().filter_map(|line| line.strip_prefix("#SBATCH")).flat_map(str::split_whitespace);
    options.any(|option| option.starts_with("-a") || option.starts_with("--ar"))
}

impl Checker<'_> {
    /// Parses the script, and examines its sources and destinations as the given user.
    pub async fn check(&self, uid: u32, gid: u32) -> CheckReport {
        let mut report = CheckReport::default();
        if let Err(problem) = self.fill(uid, gid, &mut report).await {
            report.problems.push(problem);
        }
        report
    }

    async fn fill(&self, uid: u32, gid: u32, report: &mut CheckReport) -> Result<(), Problem> {
        let none =
            || user_problem("E-DIR-NONE", "the script has no #FOREBAY lines", "put them above the first command");
        let option = forebay_directive::option_in_script(self.script);
        report.warnings.extend(forebay_directive::warnings(self.script, &option).into_iter().map(|warning| Problem {
            line: warning.line,
            column: warning.column,
            ..user_problem(warning.code, warning.text, warning.remedy)
        }));
        let directives = &read_directives(self.script, &option)?.ok_or_else(none)?;
        let capacities = directives.scratch.iter().filter_map(|scratch| scratch.capacity_bytes);
        report.scratch_bytes = capacities.fold(0, u64::saturating_add);
        let paths =
            directives.outputs.iter().flat_map(|output| [output.path.to_string(), output.destination.to_string()]);
        let mut places = directives.inputs.iter().map(|input| input.source.to_string()).chain(paths);
        if let Some(place) =
            places.find(|place| place.replace("%%", "").contains("%a")).filter(|_| !is_array(self.script))
        {
            let text = format!("{place} has %a, and no #SBATCH line makes the job an array");
            report
                .warnings
                .push(self.placed(&place, user_problem("W-DIR-ARRAY", text, "submit it with --array, or use %j")));
        }
        let submitter = Submitter::find(uid, gid).await?;
        for input in &directives.inputs {
            self.input(input, &submitter, report).await;
        }
        for output in &directives.outputs {
            self.output(output, &submitter, report).await;
        }
        for used in WorkspaceRecord::all_of(directives) {
            let found = self.performer.find_workspace(&used, &submitter.user).await;
            report
                .problems
                .extend(found.err().map(|problem| self.placed(&format!("workspace={}", used.name), problem)));
        }
        self.space(directives, report).await
    }

    async fn input(&self, input: &Input, submitter: &Submitter, report: &mut CheckReport) {
        let (name, uri) = (input.name.clone(), input.source.to_string());
        let (mut found, mut snapshot) = (Survey::default(), None);
        if is_fixed(&input.source) && input.source.is_snapshot() {
            match self.probe_in_place(&input.source, submitter).await {
                Ok(probed) => (found.files, found.bytes, snapshot) = (probed.files, probed.bytes, probed.snapshot),
                Err(problem) => report.problems.push(self.placed(&uri, problem)),
            }
        } else if matches!(input.version, Version::Id(_)) {
            let text = format!("version= was not checked, so the size of {uri} is unknown");
            report.warnings.push(self.placed(&uri, user_problem("W-IN-UNCHECKED", text, "watch the first job")));
        } else if is_fixed(&input.source) && input.source.is_path() {
            let count = async {
                let probed = self.probe_in_place(&input.source, submitter).await?;
                let Some(place) = probed.place() else { return Ok((0, 0)) };
                self.performer.count(place, &submitter.user).await.map(|count| (count.files, count.bytes))
            };
            match count.await {
                Ok(size) => (found.files, found.bytes) = size,
                Err(problem) => report.problems.push(self.placed(&uri, problem)),
            }
        } else if is_fixed(&input.source) && crate::core::split_newest(&uri).is_some() {
            let newest = async {
                self.performer.with_generation(&submitter.resolve(&input.source)?, None, &submitter.user).await
            };
            match newest.await {
                Ok((_, skipped)) => report.warnings.extend(skipped.into_iter().map(|it| self.placed(&uri, it))),
                Err(problem) => report.problems.push(self.placed(&uri, problem)),
            }
        } else if is_fixed(&input.source) {
            let patterns = (input.include.clone(), input.exclude.clone());
            match self.survey(&input.source, submitter, Use::Read, patterns).await {
                Ok(survey) if survey.files == 0 && !(input.include.is_empty() && input.exclude.is_empty()) => {
                    let text = format!("include= and exclude= select no file of {uri}");
                    report.problems.push(self.placed(&uri, user_problem("E-IN-EMPTY", text, "correct the patterns")));
                }
                Ok(survey) => found = survey,
                Err(problem) => report.problems.push(self.placed(&uri, problem)),
            }
        } else {
            let text = format!("{uri} depends on the job, so it was not checked and its size is unknown");
            report.warnings.push(self.placed(&uri, user_problem("W-IN-UNCHECKED", text, "watch the first job")));
        }
        for pattern in &found.unmatched {
            let text = format!("the pattern '{pattern}' matches no file of {uri}");
            report.warnings.push(self.placed(&uri, user_problem("W-IN-PATTERN", text, "correct or remove it")));
        }
        let Survey { files, bytes, left_out, .. } = found;
        let (ready_files, ready_bytes, problem) = (0, 0, None);
        report.inputs.push(InputStatus {
            name,
            uri,
            files,
            bytes,
            ready_files,
            ready_bytes,
            left_out,
            snapshot,
            version: None,
            problem,
        });
    }

    async fn probe_in_place(&self, uri: &Uri, submitter: &Submitter) -> Result<Probed, Problem> {
        self.performer.probe(&submitter.resolve(uri)?, submitter.user.clone(), Default::default(), false).await
    }

    async fn output(&self, output: &Output, submitter: &Submitter, report: &mut CheckReport) {
        let uri = output.destination.to_string();
        let patterns = (output.include.clone(), output.exclude.clone());
        if let Err(problem) = self.survey(&output.destination, submitter, Use::Write(output.conflict), patterns).await {
            report.problems.push(self.placed(&uri, problem));
        } else if let Some(checkpoint) = &output.checkpoint {
            let listed =
                async { self.performer.generations(&submitter.resolve(&output.destination)?, &submitter.user).await };
            let wanted = checkpoint.from.filter(|&from| from > 0 && is_fixed(&output.destination));
            let listed = listed.await;
            let is_unguided = checkpoint.from.is_none() && checkpoint.origin.is_none() && is_fixed(&output.destination);
            if let (Ok([]), Ok(place), true) = (listed.as_deref(), submitter.resolve(&output.destination), is_unguided)
            {
                let unused = self.performer.unused_saves(&place, &submitter.user).await;
                report.warnings.extend(unused.map(|warning| self.placed(&uri, warning)));
            }
            // A run that has a generation no longer reads its origin.
            let is_first_run = !is_fixed(&output.destination) || matches!(listed.as_deref(), Ok([]));
            if let Some(origin) = checkpoint.origin.as_ref().filter(|origin| is_first_run && is_fixed(origin)) {
                let found = async { self.performer.origin(&submitter.resolve(origin)?, &submitter.user).await };
                report.problems.extend(found.await.err().map(|problem| self.placed(&origin.to_string(), problem)));
            }
            let problem = listed.map_or_else(Some, |all| {
                wanted.filter(|&from| all.iter().all(|it| it.number != from)).map(|from| no_generation(&uri, from))
            });
            report.problems.extend(problem.map(|problem| self.placed(&uri, problem)));
        } else if let Some((problem, is_certain)) = self.taken(output, submitter).await {
            if is_certain { &mut report.problems } else { &mut report.warnings }.push(self.placed(&uri, problem));
        }
        let path = output.path.to_string();
        if path.starts_with('/') {
            let outside = self.performer.inside(&path, StagingDirection::Out).err();
            report.problems.extend(outside.map(|problem| self.placed(&path, problem)));
        }
        if path.contains(['*', '?']) {
            let text = format!("{path} names one file or directory, because wildcards are not expanded");
            let warning = user_problem("W-OUT-WILDCARD", text, "name the directory, and add include=");
            report.warnings.push(self.placed(&path, warning));
        }
        report.outputs.push(OutputStatus {
            path,
            uri,
            files: 0,
            bytes: 0,
            done_files: 0,
            done_bytes: 0,
            committed: false,
            generation: None,
            version_uri: None,
            problem: None,
            left_out: Vec::new(),
        });
    }

    /// Finds files at a destination that refuses to replace any. Also returns whether the output is certain to meet
    /// them: it would for a single file, and for the results of an earlier job.
    async fn taken(&self, output: &Output, submitter: &Submitter) -> Option<(Problem, bool)> {
        if output.conflict != Conflict::Fail || !is_fixed(&output.destination) {
            return None;
        }
        let (user, uri) = (submitter.user.clone(), submitter.resolve(&output.destination).ok()?);
        let at = self.performer.admit(&uri, (user.uid, user.gid), Use::Write(Conflict::Fail)).await.ok()?;
        let found = self.inspector?.survey(at, user, Default::default(), false).await.ok().filter(|it| it.files > 0)?;
        let has_results = LeftOut::count_of(&found.left_out, LeftOutReason::Manifest) > 0;
        let is_certain = has_results || (found.files == 1 && !uri.ends_with('/'));
        let text =
            format!("{uri} already has {} files, and a result with one of their names would be parked", found.files);
        let remedy = "put %j in the destination, or use conflict=overwrite or conflict=version";
        Some((user_problem(if is_certain { "E-OUT-EXISTS" } else { "W-OUT-EXISTS" }, text, remedy), is_certain))
    }

    /// Lists a source, or tries a destination.
    async fn survey(
        &self,
        uri: &Uri,
        submitter: &Submitter,
        wanted: Use,
        patterns: (Vec<String>, Vec<String>),
    ) -> Result<Survey, Problem> {
        let (user, uri) = (&submitter.user, submitter.resolve(uri)?);
        let at = self.performer.admit(&uri, (user.uid, user.gid), wanted).await?;
        let Some(inspector) = self.inspector else { return Ok(Survey::default()) };
        let doing = if wanted == Use::Read { StagingDirection::In } else { StagingDirection::Out };
        let filter = self.performer.filter((&uri, &at), user, patterns).await?;
        inspector.survey(at, user.clone(), filter, wanted != Use::Read).await.map_err(|error| problem_of(&error, doing))
    }

    /// Compares what the job needs with the hot tier, and estimates the wait.
    async fn space(&self, directives: &Directives, report: &mut CheckReport) -> Result<(), Problem> {
        let inputs = report.staged_bytes();
        report.estimated_wait_s = self.rate.filter(|_| inputs > 0).map(|rate| inputs.div_ceil(rate));
        let Some(inspector) = self.inspector else { return Ok(()) };
        let (total, free) = inspector.capacity().await.map_err(|error| problem_of(&error, StagingDirection::In))?;
        (report.total_bytes, report.free_bytes) = (Some(total), Some(free));
        // An input with ready=none is read on demand if it does not fit.
        let reserved = directives.inputs.iter().zip(&report.inputs).filter(|(input, _)| input.ready != Ready::Nothing);
        let reserved = reserved.filter(|(input, _)| !input.source.is_snapshot());
        let needed = reserved.map(|(_, found)| found.bytes).fold(report.scratch_bytes, u64::saturating_add);
        too_large(needed, Space { total_bytes: total, free_bytes: free }, self.high_percent).map_or(Ok(()), Err)
    }

    /// Gives a problem the position of `uri` in the script.
    fn placed(&self, uri: &str, mut problem: Problem) -> Problem {
        let at = self.script.lines().enumerate().find_map(|(line, text)| {
            let column = text.find(uri).filter(|_| text.trim_start().starts_with("#FOREBAY"))?;
            Some((line as u32 + 1, text[..column].chars().count() as u32 + 1))
        });
        (problem.line, problem.column) = at.unwrap_or_default();
        problem
    }
}
