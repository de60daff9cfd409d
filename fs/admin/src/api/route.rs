//! The description of a route, from which both its handler and its OpenAPI entry are made.

use schemars::{Schema, SchemaGenerator};

use super::invocation::Start;
use super::tokens::Role;

/// The start of every route's path.
pub const PREFIX: &str = "/api/v1";

/// An HTTP method.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Method {
    /// GET, the only method that changes nothing.
    Get,
    /// POST.
    Post,
    /// PUT.
    Put,
    /// PATCH.
    Patch,
    /// DELETE.
    Delete,
}

impl Method {
    /// Returns the method's name in HTTP.
    pub fn name(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
            Self::Put => "PUT",
            Self::Patch => "PATCH",
            Self::Delete => "DELETE",
        }
    }

    /// Returns whether fields are sent in a JSON body. Otherwise they are in the query string.
    pub fn has_body(self) -> bool {
        !matches!(self, Self::Get | Self::Delete)
    }
}

/// The type of a field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A string, or a whole number.
    Text,
    /// A boolean.
    Switch,
    /// A boolean whose absence does not mean false. It may be given as a string.
    Choice,
    /// An array of strings.
    List,
    /// The contents of a file. The operation gets a private temporary file, and events never show the value.
    File,
}

/// An input of a route.
#[derive(Clone, Debug)]
pub struct Field {
    /// Its name in JSON. The command's flag has `-` in place of `_`.
    pub name: &'static str,
    /// Its type.
    pub kind: Kind,
    /// Whether a request must have it.
    pub is_required: bool,
    /// Whether the command takes it as a positional argument, after those from the path.
    pub is_operand: bool,
    /// Its description.
    pub about: String,
}

/// Data that the daemon serves itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum View {
    /// The latest status.
    Status,
    /// The active alerts.
    Alerts,
    /// The event log.
    Events,
    /// Recent rates and the capacity trend.
    History,
    /// The organizations.
    Organizations,
    /// I/O by job.
    JobIo,
}

/// What a route does.
#[derive(Clone, Copy, Debug)]
pub enum Action {
    /// Return data of the daemon.
    View(View),
    /// Run an operation.
    Operation {
        /// The equivalent command, with the flags that the route always gives.
        words: &'static str,
        /// The names of its fields, separated by spaces. A name that is no flag stands for the next operand. One
        /// that ends with `!` is required, although the command does not require it.
        fields: &'static [&'static str],
        /// Returns the parser of its arguments.
        parser: fn() -> clap::Command,
        /// Runs it.
        start: Start,
        /// Returns the schema of its reply.
        schema: fn(&mut SchemaGenerator) -> Schema,
    },
}

/// What a route is about, which decides whether the token of an organization may use it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// The whole cluster: it may not.
    Cluster,
    /// Filesystems and access to them: the hosts confine it to its own.
    Organization,
    /// Jobs, datasets, links and workspaces: it may if the stager's filesystem is its own.
    Stager,
}

/// One method on one path.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    pub method: Method,
    /// The path below [`PREFIX`], with `{name}` for each parameter.
    pub path: &'static str,
    /// What it does.
    pub action: Action,
    /// Its description.
    pub summary: &'static str,
}

impl Route {
    /// Returns the least role that may use the route.
    pub fn role(&self) -> Role {
        const OF_CLUSTER_KEY: [&str; 7] =
            ["org ", "fsck", "fs tier attach", "fs tier update", "fs tier detach", "fs tier policy", "fs purge"];
        match self.action {
            _ if self.method == Method::Get => Role::ReadOnly,
            Action::Operation { words, .. } if OF_CLUSTER_KEY.iter().any(|start| words.starts_with(start)) => {
                Role::Admin
            }
            _ if self.scope() == Scope::Cluster || self.path.ends_with("/check") => Role::Admin,
            _ => Role::OrgAdmin,
        }
    }

    /// Whether a user's token may use the route. The stager serves all of these.
    pub fn is_for_users(&self) -> bool {
        let Action::Operation { words, .. } = self.action else { return false };
        self.scope() == Scope::Stager || ["fs recall", "fs evict", "fs usage"].contains(&words)
    }

    /// Returns what the route is about.
    pub fn scope(&self) -> Scope {
        match self.path.split('/').nth(1).unwrap_or_default() {
            "filesystems" | "clones" | "groups" | "credentials" | "organizations" | "events" => Scope::Organization,
            "buckets" | "s3-keys" => Scope::Organization,
            "jobs" | "datasets" | "links" | "workspaces" => Scope::Stager,
            _ => Scope::Cluster,
        }
    }

    /// Returns its inputs besides those in the path.
    pub fn fields(&self) -> impl Iterator<Item = &'static Field> + use<> {
        super::fields::of(self).iter()
    }

    /// Returns the names of the parameters in its path.
    pub fn parameters(&self) -> impl Iterator<Item = &'static str> + use<> {
        self.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'))
    }
}
