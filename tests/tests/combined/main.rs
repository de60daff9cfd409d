//! Features combined on real processes: none of them may lose, change or expose another's data.

mod churn;
mod full;
mod health;
mod last_copy;
mod locks;
mod mappings;
mod model;
mod outages;
mod own_state;
mod panics;
mod partial_files;
mod purge;
mod recovery;
mod restart;
mod scenario;
mod stale_exports;
mod states;
mod tenants;
mod users;
