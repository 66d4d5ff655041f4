//! The kinds of run. A [`swarm`] run is one seed from beginning to end, and [`many`] runs several side by side. A
//! [`script`] plays a single case, the [`generator`] draws such scripts, and the [`sweep`] varies one fault under load.

pub mod generator;
pub mod many;
pub mod message_count;
pub mod script;
pub mod swarm;
pub mod sweep;
