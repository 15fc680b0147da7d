//! What exists only while a node leads. Becoming leader makes a [`Leadership`](leadership::Leadership), stepping down drops it.

pub(crate) mod agreement;
pub(crate) mod ballot_box;
pub(crate) mod contact;
pub(crate) mod leadership;
pub(crate) mod pace;
pub(crate) mod replicator;
pub(crate) mod reports;
pub(crate) mod sender;
