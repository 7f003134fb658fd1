//! Meshes of a few nodes, on links with a delay and a virtual clock.

mod bans;
mod breaks;
mod certificates;
mod channels;
mod churn;
mod crashes;
mod crowds;
mod custody;
mod epochs;
mod faults;
mod forgeries;
mod gossip;
mod healing;
mod history;
mod hostile;
mod incomplete;
mod interest;
mod large;
mod links;
mod members;
mod messages;
mod neighborhood;
mod pauses;
mod receipts;
mod revocations;
mod timelines;
