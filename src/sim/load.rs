//! What simulated clients send beside plain requests: item and sibling commands, and floods.

pub mod flood;
pub mod item_load;
pub mod verbs;
