//! The exports that `forebay-directive` gained in release 0.3.0.

use std::collections::{BTreeMap, BTreeSet};

use forebay_directive::{DirectiveError, Directives, StagingRequest, WorkspaceUse, mark};

use crate::{Value, any};

fn use_staging_request() {
    let _: Directives = any::<StagingRequest>().directives;
    let _: Vec<WorkspaceUse> = any::<StagingRequest>().workspaces;
    let _: BTreeSet<usize> = any::<StagingRequest>().writable_inputs;
    let _: BTreeMap<usize, u64> = any::<StagingRequest>().intervals_s;
    let _: bool = any::<StagingRequest>().burst_buffer;
    let _: bool = any::<StagingRequest>().tmpdir;
    let _: bool = any::<StagingRequest>().chdir;
    let _: bool = any::<StagingRequest>().warm;
    implements!(StagingRequest: Value + Default);
    let _: fn(&str, &str) -> Result<StagingRequest, DirectiveError> = StagingRequest::parse;
    let _: fn(&StagingRequest) -> bool = StagingRequest::is_empty;
}

fn use_workspace_use() {
    let _: String = any::<WorkspaceUse>().name;
    let _: Option<String> = any::<WorkspaceUse>().owner;
    let _: bool = any::<WorkspaceUse>().read_only;
    implements!(WorkspaceUse: Value);
}

fn use_mark() {
    let _: &str = mark::COMMENT_AFTER;
    let _: &str = mark::COMMENT_AFTER_HELD;
    let _: &str = mark::COMMENT_READY;
    let _: &str = mark::USER_HELD;
    let _: &str = mark::USER_RELEASED;
    let _: &str = mark::BURST_BUFFER;
    let _: &str = mark::OUTER_WORK_VARIABLE;
    let _: &str = mark::TMPDIR_VARIABLE;
    let _: &str = mark::CHDIR_VARIABLE;
    let _: &str = mark::WARM_VARIABLE;
    let _: &str = mark::READ_ONLY_VARIABLE;
    let _: &str = mark::WARNINGS_VARIABLE;
    let _: &str = mark::TMPDIR_NAME;
}
